"""An RQ worker for `cargo xtask bench applications`; queues.rs describes the contract."""

import logging
import multiprocessing
import os
import threading
from importlib import import_module

# Imported by name, because type checks run without them.
redis, rq = import_module("redis"), import_module("rq")

# An RQ process runs one job at a time.
PROCESSES = 4
CHAINS = 32

done = os.open(os.environ["BENCH_DONE"], os.O_WRONLY | os.O_APPEND)
queue = rq.Queue(connection=redis.Redis("127.0.0.1", int(os.environ["BENCH_PORT"])))


def enqueue(payload: str) -> None:
    queue.enqueue("__main__.relay", payload)


def relay(payload: str) -> None:
    enqueue(payload)
    os.write(done, b".")


def exit_with_parent() -> None:
    if parent := multiprocessing.parent_process():
        parent.join()
        os._exit(0)


def work() -> None:
    threading.Thread(target=exit_with_parent, daemon=True).start()
    rq.SimpleWorker([queue], connection=queue.connection).work(logging_level="ERROR")


if __name__ == "__main__":
    logging.basicConfig(filename=os.environ["BENCH_ERRORS"], level=logging.ERROR)
    for _ in range(CHAINS):
        enqueue("x" * 64)
    for _ in range(PROCESSES - 1):
        multiprocessing.get_context("fork").Process(target=work, daemon=True).start()
    work()
