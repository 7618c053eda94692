"""celery_results.py URL MARK: runs tasks whose ids, arguments and results carry the mark."""

import sys

from celery import Celery, chord
from celery.contrib.testing.worker import start_worker

URL, MARK = sys.argv[1:]
app = Celery(broker=URL, backend=URL)
app.conf.worker_send_task_events = True


@app.task
def join(words):
    return "".join(words)


with start_worker(app, perform_ping_check=False):
    for number in range(20):
        result = join.apply_async([[MARK, str(number)]], task_id=f"{MARK}-{number}")
        assert result.get(timeout=60) == f"{MARK}{number}"
    assert chord(join.s([MARK]) for _ in range(3))(join.s()).get(timeout=60) == 3 * MARK
