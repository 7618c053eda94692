"""A Celery worker for `cargo xtask bench applications`; queues.rs describes the contract."""

import os
from importlib import import_module

# Imported by name, because type checks run without it.
celery = import_module("celery")

PROCESSES = 2
CHAINS = 32

done = os.open(os.environ["BENCH_DONE"], os.O_WRONLY | os.O_APPEND)
url = f"redis://127.0.0.1:{os.environ['BENCH_PORT']}"
app = celery.Celery(broker=url, backend=url)


def relay(payload: str) -> None:
    task.delay(payload)
    os.write(done, b".")


task = app.task(relay, name="relay", ignore_result=True)

if __name__ == "__main__":
    for _ in range(CHAINS):
        task.delay("x" * 64)
    app.worker_main(
        [
            "worker",
            f"--concurrency={PROCESSES}",
            f"--hostname=bench-{os.getpid()}",
            f"--logfile={os.environ['BENCH_ERRORS']}",
            "--loglevel=ERROR",
            "--without-mingle",
            "--without-gossip",
        ]
    )
