"""Connects through Sentinel, so it works while any one node is down."""

import sys

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

port: int = int(sys.argv[1]) if sys.argv[1:] else 6379

# Every node is a sentinel. Without retries, the client moves on from a dead one at once.
sentinel = redis.Sentinel(
    [("127.0.0.1", port + n) for n in range(3)],
    sentinel_kwargs={"socket_timeout": 2, "retry": Retry(NoBackoff(), 0)},
)
client = sentinel.master_for("mymaster", socket_timeout=6, decode_responses=True)
client.set("greeting", "hello")
print(client.get("greeting"))
