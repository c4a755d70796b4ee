"""Celery: tasks that are running during the failover, and tasks that are sent after it."""

import os
import sys
import threading
import time

import celery
from celery.contrib.testing.worker import start_worker

url = ";".join(f"sentinel://{address}" for address in sys.argv[1:])
app = celery.Celery("app", broker=url, backend=url)
options = {"master_name": "mymaster"}
app.conf.update(
    broker_transport_options=options,
    result_backend_transport_options=options,
    result_backend_always_retry=True,
)
started = threading.Semaphore(0)
master_is_dead = threading.Event()


@app.task
def double(number):
    started.release()
    master_is_dead.wait()
    return 2 * number


with start_worker(app, pool="threads", concurrency=4, perform_ping_check=False):
    results = [double.delay(number) for number in range(4)]
    assert all(started.acquire(timeout=60) for _ in results)
    print(time.time_ns() // 1_000_000, flush=True)
    sys.stdin.read()
    master_is_dead.set()
    results += [double.delay(number) for number in range(4, 40)]
    assert [result.get(timeout=60) for result in results] == [2 * number for number in range(40)]
    os._exit(0)
