"""redis-py, with the arguments and output that e2e/client_matrix.rs describes."""

import itertools
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode
from redis.exceptions import RedisClusterException, RedisError
from redis.retry import Retry

TIMEOUTS = {"socket_timeout": 2, "socket_connect_timeout": 2}
INTERVAL_S = 0.05


def main(name, *addresses):
    nodes = [(host, int(port)) for host, port in (it.split(":") for it in addresses)]
    if name == "redis-py/cluster":
        seeds = [ClusterNode(*node) for node in nodes]
        client = redis.RedisCluster(startup_nodes=seeds, **TIMEOUTS)
    else:
        # By default a dead sentinel is retried many times before the next is asked.
        options = {"retry": Retry(NoBackoff(), 0), **TIMEOUTS}
        sentinel = redis.Sentinel(nodes, sentinel_kwargs=options)
        client = sentinel.master_for("mymaster", **TIMEOUTS)
    for number in itertools.count():
        try:
            if name == "redis-py/subscriber":
                subscribe(client)
            else:
                client.set(f"{name}:{number}", number)
                print("ok", number, flush=True)
        except (RedisError, RedisClusterException) as error:
            print("error", repr(error), flush=True)
        time.sleep(INTERVAL_S)


def subscribe(client):
    with client.pubsub() as pubsub:
        pubsub.subscribe("numbers")
        for event in pubsub.listen():
            if event["type"] == "subscribe":
                print("connected", flush=True)
            else:
                print("ok", int(event["data"]), flush=True)


main(*sys.argv[1:])
