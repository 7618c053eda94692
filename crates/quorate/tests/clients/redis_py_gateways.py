"""redis-py's MultiDBClient, which goes to another gateway when one fails. Run by e2e/clients.rs with
the ports of the gateways.

It sends a write again that got no reply, though that may have been executed. So some writes here say
whether they were the first, which only one that is sent again may not be, and others are executed once
however often they come. Writes until its input ends, says how far it is, and counts in the end.
"""

import itertools
import logging
import re
import sys
import threading
import time
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from redis.event import EventDispatcher, EventListenerInterface, OnCommandsFailEvent
from redis.multidb.client import MultiDBClient
from redis.multidb.config import DatabaseConfig, MultiDbConfig
from redis.multidb.exception import TemporaryUnavailableException

# It warns of being new, and of each gateway that fails.
warnings.simplefilter("ignore")
logging.disable()

WRITERS = 4
# Executes a command, or gives the reply that it had when it came first: as users are told to do it.
PAGE = Path(__file__).parents[4] / "docs/guarantees.md"
ONCE = re.search(r'ONCE = """(.*?)"""', PAGE.read_text(), re.DOTALL).group(1)

mine, errors, numbers, ended = threading.local(), Counter(), itertools.count(1), threading.Event()
# What the counter said, each time that it was added to.
counts = []


class Failures(EventListenerInterface):
    """Notes what the client does not tell: that it sends a thread's command again."""

    def listen(self, event):
        mine.failed = True
        errors[type(event.exception).__name__] += 1


def connect():
    gateways = [DatabaseConfig(from_url=f"redis://127.0.0.1:{port}") for port in sys.argv[1:]]
    events = EventDispatcher()
    events.register_listeners({OnCommandsFailEvent: [Failures()]})
    return MultiDBClient(
        MultiDbConfig(gateways, health_check_interval=0.5, health_check_probes=1, event_dispatcher=events)
    )


def kind(n):
    return "counted" if n % 8 == 0 else "key" if n % 2 else "member"


def is_first(r, n):
    """Writes a number, each kind in its way."""
    if kind(n) == "key":
        return r.set(f"order:{n}", n, nx=True)
    if kind(n) == "member":
        return r.sadd("orders", n)
    counts.append(r.eval(ONCE, 2, f"{{count}}:once:{n}", "{count}", 600, "INCR", "{count}"))
    return True


def write(r):
    """Writes until the input ends; how many writes had been executed without a reply."""
    found = 0
    while not ended.is_set():
        n, mine.failed, first = next(numbers), False, None
        while first is None:
            try:
                first = bool(is_first(r, n))
            except (redis.RedisError, TemporaryUnavailableException) as error:
                mine.failed = True
                errors[f"{type(error).__name__} {str(error).split(' ')[0]}"] += 1
                time.sleep(0.01)
        assert first or mine.failed, f"{n} was sent once and executed twice"
        found += not first
        if n % 50 == 0:
            print(f"done {n}", flush=True)
    return found


threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
r = connect()
with ThreadPoolExecutor(WRITERS) as pool:
    found = sum(pool.map(write, [r] * WRITERS))
count = next(numbers) - 1
wanted = {name: {n for n in range(1, count + 1) if kind(n) == name} for name in ("key", "member", "counted")}
assert {n for n in wanted["key"] if r.get(f"order:{n}") == str(n).encode()} == wanted["key"]
assert {int(n) for n in r.smembers("orders")} == wanted["member"]
assert int(r.get("{count}")) == len(wanted["counted"])
assert sorted(counts) == list(range(1, len(wanted["counted"]) + 1))
r.close()
print(
    f"fine: {count} writes with redis-py {redis.__version__}, {found} of them had been executed when "
    f"they were sent again; errors on the way: {dict(errors)}"
)
