"""Page view counters in Redis: `HGET views:page:/home n`.

It needs `pip install redis`, and an Airflow connection `redis` with a host and a port.
"""

from ratchet import Accumulate, Custom, Json, Pipeline, Topic
from ratchet.participants import Context, Delivery, Mark

# A key never returns to an earlier step. A deleted key keeps its step, so that a late call cannot restore it.
PUT = """
if tonumber(redis.call('HGET', KEYS[1], 'step') or -1) > tonumber(ARGV[1]) then return end
redis.call('HSET', KEYS[1], 'step', ARGV[1])
if ARGV[2] == '' then redis.call('HDEL', KEYS[1], 'n') else redis.call('HSET', KEYS[1], 'n', ARGV[2]) end
"""
MOVE = "if (redis.call('GET', KEYS[1]) or '') == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) end"


class RedisCounters:
    def __init__(self, context: Context):
        import redis

        assert (server := context.connection) is not None
        self.redis = redis.Redis(
            server.host, server.port or 6379, username=server.login, password=server.password, socket_timeout=30
        )
        self.prefix, self.put = context.target, self.redis.register_script(PUT)

    def mark(self) -> Mark | None:
        stored = self.redis.get(f"{self.prefix}:marker")
        return Mark(*map(int, stored.split())) if isinstance(stored, bytes) else None

    def apply(self, at: Mark | None, to: Mark, batch: Delivery) -> None:
        if self.mark() != at:
            return
        for rows in batch:
            commands = self.redis.pipeline(transaction=False)
            for row in rows.to_pylist():
                count = "" if row["_txid"] is None else row["n"]
                self.put([f"{self.prefix}:page:{row['page']}"], [to.step, count], commands)
            commands.execute()
        # The marker moves last, so a crash repeats the whole delivery.
        self.redis.eval(
            MOVE, 1, f"{self.prefix}:marker", f"{at.step} {at.token}" if at else "", f"{to.step} {to.token}"
        )

    def close(self) -> None:
        self.redis.close()


PIPELINE = Pipeline(
    name="redis_counters",
    source=Topic("redis_counters", value=Json("page string not null")),
    sinks=[
        Accumulate(
            "page_views",
            key="page string not null",
            count="n",
            to=Custom(f"{__name__}:RedisCounters", "views", connection="redis"),
        )
    ],
)
