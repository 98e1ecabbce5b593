"""The owner's dumps work during replays, and a restored ledger finishes the work that was in progress."""

import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import copy
from itertools import count
from threading import Event
from unittest.mock import patch

import pytest

from ratchet.dev.stack import CHECKOUT
from ratchet.dev.stack.postgres import binary
from ratchet.ledger.connection import Ledger
from ratchet.testing import sandbox

from .shop import order

(DOCUMENTED,) = re.findall(r"^pg_dump .*", (CHECKOUT / "docs/operations/deploy.md").read_text(), re.M)


def dump(shop, folder, command=DOCUMENTED):
    folder.mkdir()
    env = {"PATH": os.path.dirname(binary("pg_dump")), "OWNER_URL": shop.roles.url(shop.roles.owner)}
    subprocess.run(["/bin/sh", "-c", command], cwd=folder, env=env, check=True)
    return folder / "ratchet.dump"


@contextmanager
def restored(shop, file):
    roles = copy(shop.roles)
    with sandbox._database(roles.superuser) as url:
        subprocess.run([binary("pg_restore"), "--exit-on-error", "-d", url, file], check=True)
        roles.database = url.rpartition("/")[2]
        with Ledger(roles.url(roles.pipeline)) as ledger, patch.multiple(shop, url=url, _ledger=ledger):
            assert shop.verify() == []
            shop.query("update ratchet.transactions set lease_until = now() where state in ('OPEN', 'PREPARED')")
            shop.commit()
            yield
            assert shop.verify() == []


@pytest.mark.all
@pytest.mark.parametrize(
    "command", [DOCUMENTED, 'pg_dump -Fc -f ratchet.dump "$OWNER_URL"'], ids=["documented", "plain"]
)
@pytest.mark.parametrize("work", ["replay", "load"])
def test_dump_of_prepared_work(shop, tmp_path, work, command):
    shop.commit([order(1, "ann", 1)])
    with patch.object(sandbox, "commit", side_effect=InterruptedError), pytest.raises(InterruptedError):
        shop.replay(1, [order(2, "ann", 5)]) if work == "replay" else shop.commit([order(2, "ann", 5)])
    with restored(shop, dump(shop, tmp_path / "dump", command)):
        assert shop.ids("own") == shop.ids("latest") == ([2] if work == "replay" else [1, 2])


@pytest.mark.all
def test_twenty_dumps_during_replays(shop, tmp_path):
    def replay():
        for number in count():
            shop.replay(number % 2 + 1)
            if stop.is_set():
                return number

    stop = Event()
    for number in (1, 2):
        shop.commit([order(number, "ann", number)])
    with ThreadPoolExecutor(1) as pool:
        replays = pool.submit(replay)
        try:
            files = [dump(shop, tmp_path / str(number)) for number in range(20)]
        finally:
            stop.set()
    assert replays.result()
    for file in files:
        with restored(shop, file):
            assert shop.query("select amount_sum from totals") == [{"amount_sum": 3}]
            assert not shop.query("select 1 from ratchet.transactions where state <> 'COMMITTED'")
