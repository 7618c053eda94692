"""redis-py's RedisCluster while the cluster changes. Run by e2e/clients.rs with the ports of the nodes.

Writes until its input ends, says how far it is, and checks in the end what it wrote.
"""

import sys
import threading
import time

import redis
from redis.cluster import ClusterNode, RedisCluster

PORTS = [int(port) for port in sys.argv[1:]]
KEYS = 50


def connect(**options):
    nodes = [ClusterNode("127.0.0.1", port) for port in PORTS]
    return RedisCluster(startup_nodes=nodes, decode_responses=True, socket_timeout=10, **options)


def commands(r):
    """What one command or another needs of the client's map."""
    assert r.set("{a}x", 1) and r.mset({"{a}y": 2, "{a}z": 3})
    assert r.mget("{a}x", "{a}y", "{a}z") == ["1", "2", "3"]
    assert r.cluster_keyslot("{a}x") == r.keyslot("{a}x")
    assert r.cluster_countkeysinslot(r.keyslot("a")) == 3
    assert sorted(r.cluster_get_keys_in_slot(r.keyslot("a"), 9)) == ["{a}x", "{a}y", "{a}z"]
    # Not while a leader changes.
    while r.cluster_info(target_nodes=r.get_random_node())["cluster_state"] != "ok":
        time.sleep(0.01)
    with r.pipeline() as pipe:
        for n in range(100):
            pipe.set(f"p{n}", n)
        assert all(pipe.execute())
    assert [r.get(f"p{n}") for n in range(100)] == [str(n) for n in range(100)]
    assert sorted(r.scan_iter("p*")) == sorted(f"p{n}" for n in range(100))
    assert r.eval("return redis.call('INCR', KEYS[1])", 1, "scripted") == 1
    for n in range(100):
        r.delete(f"p{n}")


def as_redis_cluster(connection):
    """Asks for the error that Redis Cluster has for keys in several slots."""
    connection.send_command("QUORATE", "CROSSSLOT", "REFUSE")
    connection.read_response()


def slots():
    """Keys in several slots, sent as they are: the library itself would refuse them too."""
    for options, refused in [({}, False), ({"redis_connect_func": as_redis_cluster}, True)]:
        r = connect(**options)
        try:
            assert r.execute_command("MGET", "a", "b", target_nodes=r.get_random_node()) == [None, None]
            assert not refused
        except redis.exceptions.ClusterCrossSlotError:
            assert refused


def wanted():
    ended = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
    return ended


commands(connect())
commands(connect(protocol=3, read_from_replicas=True)) if connect().delete("scripted") else None
slots()
r, ended, errors, last, n = connect(), wanted(), {}, {}, 0
while not ended.is_set():
    n += 1
    key = f"key{n % KEYS}"
    while True:
        try:
            assert r.set(key, n)
            break
        except redis.RedisError as error:
            word = f"{type(error).__name__} {str(error).split(' ')[0]}"
            errors[word] = errors.get(word, 0) + 1
            assert "MOVED" not in word, error
    last[key] = str(n)
    if n % 50 == 0:
        print(f"done {n}", flush=True)
for key, value in last.items():
    assert r.get(key) == value, (key, r.get(key), value)
print(f"fine: {n} writes with redis-py {redis.__version__}; errors on the way: {errors}")
