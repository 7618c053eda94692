"""Sends one request to two nodes, as a retry would. It executes once."""

import sys
import uuid

import redis

port: int = int(sys.argv[1]) if sys.argv[1:] else 6379

ONCE: str = """
local kept = redis.call('GET', KEYS[1])
if kept then return cmsgpack.unpack(kept) end
local reply = redis.call(unpack(ARGV, 2))
redis.call('SET', KEYS[1], cmsgpack.pack(reply), 'EX', ARGV[1])
return reply"""


def count_order(client: redis.Redis, request: uuid.UUID) -> object:
    """Remembers the reply for ten minutes. The common tag keeps both keys in one shard."""
    keys = [f"{{orders}}:once:{request}", "{orders}:count"]
    return client.eval(ONCE, len(keys), *keys, "600", "INCR", "{orders}:count")


request = uuid.uuid4()
for node in (port, port + 1):
    print(count_order(redis.Redis(port=node), request))
