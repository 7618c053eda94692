"""sentinel.py redis-py|celery PORT...: writes through Sentinel until standard input ends."""

import contextlib
import os
import select
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

NAME = sys.argv[1]
KEY = f"written:{NAME}"
ADDRESSES = [("127.0.0.1", int(port)) for port in sys.argv[2:]]
# Otherwise each lookup retries a dead node for seconds before it asks the next.
SENTINEL_OPTIONS = {"retry": Retry(NoBackoff(), 0), "socket_timeout": 2}
master = redis.Sentinel(ADDRESSES, sentinel_kwargs=SENTINEL_OPTIONS).master_for("mymaster")


def retried(action):
    while True:
        with contextlib.suppress(redis.ConnectionError, redis.TimeoutError):
            return action()
        time.sleep(0.05)


def add(number):
    retried(lambda: master.sadd(KEY, number))


def celery_writer(stack):
    """Returns a function that has a worker add a number."""
    from celery import Celery
    from celery.contrib.testing.worker import start_worker
    from kombu.exceptions import OperationalError

    app = Celery(broker=";".join(f"sentinel://{host}:{port}" for host, port in ADDRESSES))
    app.conf.broker_transport_options = {
        "master_name": "mymaster",
        "sentinel_kwargs": SENTINEL_OPTIONS,
    }
    task = app.task(add)
    stack.enter_context(start_worker(app, perform_ping_check=False))

    def write(number):
        # As with Redis, a job is lost if its BRPOP reply dies with the connection.
        sent_at = 0
        while not retried(lambda: master.sismember(KEY, number)):
            if time.monotonic() > sent_at + 2:
                sent_at = time.monotonic()
                with contextlib.suppress(OperationalError):
                    task.delay(number)
            time.sleep(0.01)

    return write


with contextlib.ExitStack() as workers:
    write = celery_writer(workers) if NAME == "celery" else add
    done = 0
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        write(done)
        done += 1
        print("done", done, file=sys.__stdout__, flush=True)
    found = retried(lambda: master.scard(KEY))
    print("fine:" if found == done else "lost:", found, "of", done, file=sys.__stdout__, flush=True)
    # The embedded worker may be in a reconnection pause.
    os._exit(0)
