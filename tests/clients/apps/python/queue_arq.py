"""arq: jobs for two workers, with results, a delay and retries."""

import asyncio
import logging
import threading
import time

import arq
from arq.connections import RedisSettings

import given
import jobs
import load

settings = RedisSettings.from_dsn(given.URL)
logging.disable()


async def run(context, number):
    try:
        return jobs.run(number)
    except jobs.FailsOnce:
        raise arq.Retry(defer=0.1)


def work():
    arq.run_worker({"functions": [run]}, redis_settings=settings, queue_name=given.PREFIX, poll_delay=0.1)


async def main():
    queue = await arq.create_pool(settings, default_queue_name=given.PREFIX)
    begun = time.time()
    await queue.enqueue_job("run", given.JOBS, _defer_by=1)
    sent = [await queue.enqueue_job("run", number) for number in range(given.JOBS)]
    assert all(sent), "EXEC aborted, so arq dropped a job"
    await asyncio.to_thread(jobs.check, given.JOBS + 1)
    results = [await job.result(timeout=10, poll_delay=0.02) for job in sent]
    assert results == [number * 2 for number in range(given.JOBS)]
    assert jobs.ran(given.JOBS)[0] >= begun + 1, "a deferred job ran too early"
    again = await queue.enqueue_job("run", 0, _job_id=sent[0].job_id)
    assert again is None, "a job id was taken twice"
    await queue.aclose()
    print(f"arq {arq.VERSION}: {given.JOBS} jobs")


def go_on():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()

    def wait(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    queue = wait(arq.create_pool(settings, default_queue_name=given.PREFIX))
    load.queue(lambda number: wait(queue.enqueue_job("run", number)))


jobs.start_workers(work)
go_on() if given.LOAD else asyncio.run(main())
