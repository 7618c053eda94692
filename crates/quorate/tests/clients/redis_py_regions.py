"""A shop in three regions with redis-py: a counter, a cart and sessions in one eventual space.

Run by e2e/regions.rs with the name of a part and the address of each region's node: before the last
region is cut off, meanwhile, and afterwards.
"""

import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

PATIENCE_S = 60
VISITS = 50
HOUR = 3600


def connect(address):
    host, port = address.rsplit(":", 1)
    # It would hide a command that was refused, and might count one twice.
    never = Retry(NoBackoff(), 0)
    return redis.Redis(host, int(port), decode_responses=True, socket_timeout=PATIENCE_S, retry=never)


europe, america, asia = regions = [connect(address) for address in sys.argv[2:]]


def check(found, expected):
    assert found == expected, f"{found!r} is not {expected!r}"


def catch_up(reader, writer):
    """Has a region serve all that this client has seen in another one."""
    token = writer.execute_command("QUORATE", "SEEN")
    reader.execute_command("QUORATE", "AFTER", token, PATIENCE_S * 900)


def wait_until(read, expected):
    deadline = time.monotonic() + PATIENCE_S
    while (found := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.02)
    check(found, expected)


def together():
    europe.incrby("shop:visits", 100)
    europe.sadd("shop:cart", "apple", "bread", "pear")
    for user in ("ann", "bob"):
        europe.hset(f"shop:session:{user}", "user", user)
        europe.expire(f"shop:session:{user}", HOUR)
    for region in (america, asia):
        catch_up(region, europe)
        check(region.get("shop:visits"), "100")
        check(region.scard("shop:cart"), 3)
        check(region.exists("shop:session:ann", "shop:session:bob"), 2)


def apart():
    for _ in range(VISITS):
        for region in regions:
            region.incr("shop:visits")
    check(asia.get("shop:visits"), str(100 + VISITS))

    europe.srem("shop:cart", "apple", "bread")
    europe.sadd("shop:cart", "milk")
    asia.sadd("shop:cart", "bread", "tea")
    check(asia.smembers("shop:cart"), {"apple", "bread", "pear", "tea"})

    # Ann is active on both sides, Bob logs out, and Cem's session runs out before others hear of it.
    asia.hset("shop:session:ann", "language", "ja")
    asia.expire("shop:session:ann", 9 * HOUR)
    europe.hset("shop:session:ann", "theme", "dark")
    europe.expire("shop:session:ann", 2 * HOUR)
    america.delete("shop:session:bob")
    asia.set("shop:session:cem", "cem", px=100)
    wait_until(lambda: asia.exists("shop:session:cem"), 0)
    check(asia.exists("shop:session:bob"), 1)

    europe.set("shop:banner", "sale")
    time.sleep(0.002)  # All nodes have this machine's clock, which counts milliseconds.
    asia.set("shop:banner", "new")
    # The side with the majority goes on together.
    catch_up(america, europe)
    check(america.get("shop:banner"), "sale")


def contents(region):
    return {
        "keys": sorted(region.scan_iter("shop:*")),
        "visits": region.get("shop:visits"),
        "cart": region.smembers("shop:cart"),
        "ann": region.hgetall("shop:session:ann"),
        "ann stays longer": 2 * HOUR < region.ttl("shop:session:ann") <= 9 * HOUR,
        "banner": region.get("shop:banner"),
    }


def healed():
    expected = {
        "keys": ["shop:banner", "shop:cart", "shop:session:ann", "shop:visits"],
        "visits": str(100 + 3 * VISITS),
        "cart": {"bread", "milk", "pear", "tea"},
        "ann": {"user": "ann", "language": "ja", "theme": "dark"},
        "ann stays longer": True,
        "banner": "new",
    }
    for region in regions:
        # SCAN asks the strong shards too, which fails until they have leaders again.
        wait_until(lambda: attempt(contents, region), expected)
    check(len({region.pexpiretime("shop:session:ann") for region in regions}), 1)
    conflicts = europe.execute_command("QUORATE", "CONFLICTS", "shop")
    assert "sale" in repr(conflicts), conflicts


def attempt(read, region):
    try:
        return read(region)
    except redis.ResponseError as error:
        return error


{"together": together, "apart": apart, "healed": healed}[sys.argv[1]]()
