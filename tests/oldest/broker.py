"""The oldest supported Kafka. It runs with ZooKeeper, because its KRaft mode has no transactions."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ratchet.dev.stack import CHECKOUT, prerequisites
from ratchet.dev.stack.machine import BRIEF
from ratchet.dev.stack.ports import HOST, Ports
from ratchet.dev.stack.server import Server
from ratchet.dev.stack.supervisor import Supervisor
from ratchet.errors import BrokerUnreachable
from ratchet.source.kafka import Kafka

JARS = ".jars/oldest-broker"


@contextmanager
def running(home: Path) -> Iterator[dict[str, str]]:
    """Start the broker and yield its client properties."""
    home.mkdir()
    ports, supervisor = Ports(home / "ports.json", print), Supervisor(home / "processes.json", print)
    zookeeper_port, port = ports.get("zookeeper"), ports.get("kafka")
    properties = {"bootstrap.servers": f"{HOST}:{port}"}
    zookeeper = {
        "dataDir": home / "zookeeper",
        "clientPortAddress": HOST,
        "clientPort": zookeeper_port,
        "admin.enableServer": "false",
    }
    broker = {
        "broker.id": 1,
        "zookeeper.connect": f"{HOST}:{zookeeper_port}",
        "listeners": f"PLAINTEXT://{HOST}:{port}",
        "log.dirs": home / "log",
        "auto.create.topics.enable": "false",
        "offsets.topic.replication.factor": 1,
        "offsets.topic.num.partitions": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
        "transaction.state.log.num.partitions": 1,
        "transaction.abort.timed.out.transaction.cleanup.interval.ms": 500,
        "group.initial.rebalance.delay.ms": 0,
    }

    def is_zookeeper_ready() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, zookeeper_port)) == 0

    def is_broker_ready() -> bool:
        with suppress(BrokerUnreachable), Kafka(properties) as client:
            return client.versions() == {1: (2, 8)}
        return False

    java = [str(prerequisites.java()), "-Xmx768m", *BRIEF, "-cp", f"{CHECKOUT / JARS}/*"]
    try:
        for name, main, settings, is_ready in (
            ("zookeeper", "org.apache.zookeeper.server.ZooKeeperServerMain", zookeeper, is_zookeeper_ready),
            ("kafka", "kafka.Kafka", broker, is_broker_ready),
        ):
            config = home / f"{name}.properties"
            config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
            supervisor.start([Server(name, [*java, main, str(config)], home / f"{name}.log", is_ready)])
        yield properties
    finally:
        supervisor.stop()
