"""Celery and rq workers on the node at argv[1], while nodes are killed. The variable SCENARIO names a function below.

Whoever started this kills a node when it reads "kill", and says so. Any failure is an exception."""

import os
import sys
import tempfile
import time

import redis
from celery import Celery
from rq import Queue

from survival import note
from workers import SERVERS, eventually, workers

JOBS = 40
URLS = [f"redis://{server}/0" for server in SERVERS]
CELERY = [SERVERS, "celery", "-A", "outage", "worker", "--concurrency", "1", "--without-mingle"]
RQ = [SERVERS, "rq.cli", "worker", "--url", URLS[0], "outage"]

app = Celery("outage", broker=URLS)
if os.environ["SCENARIO"] == "own_node":
    # By default, the jobs that the worker had prefetched come back only after an hour.
    app.conf.task_acks_late = True
    app.conf.broker_transport_options = {
        "visibility_timeout": 3,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 3,
    }


@app.task(ignore_result=True)
def job(number):
    """Takes longer than its submission, so that a backlog forms."""
    time.sleep(0.1)
    note(number)


def submit(numbers):
    """Gives Celery these jobs, and rq as many others."""
    queue = Queue("outage", connection=redis.Redis.from_url(URLS[0]))
    queue.enqueue_many([Queue.prepare_data("outage.job", [JOBS + number]) for number in numbers])
    for number in numbers:
        job.delay(number)


def done():
    """The numbers of the finished jobs, in order, with their repetitions."""
    with open(os.environ["JOURNAL"]) as journal:
        return sorted(int(line) for line in journal if line.endswith("\n"))


def await_jobs(processes, count):
    def are_done():
        assert all(process.poll() is None for process in processes), "a worker ended"
        return len(set(done())) >= count

    eventually(f"{count} jobs", are_done)


def kill():
    print("kill", flush=True)
    assert sys.stdin.readline() == "killed\n"


def busy():
    """The other two nodes are killed while both workers have a backlog."""
    with workers(CELERY, RQ) as processes:
        submit(range(1))
        await_jobs(processes, 2)
        for numbers in (range(1, JOBS // 2), range(JOBS // 2, JOBS - 1)):
            submit(numbers)
            kill()
        assert not {JOBS - 2, 2 * JOBS - 2} & set(done()), "a worker was idle when the outage began"
        # Celery's producer has no timeout, so it waits through the outage too.
        job.delay(JOBS - 1)
        assert sys.stdin.readline() == "restored\n"
        await_jobs(processes, 2 * JOBS - 1)


def busy_without_repeats():
    busy()
    assert done() == list(range(2 * JOBS - 1)), done()


def idle():
    """The other two nodes are killed while both workers wait for a job."""
    with workers(CELERY, RQ) as processes:
        submit(range(1))
        await_jobs(processes, 2)
        for _ in range(2):
            time.sleep(2)
            kill()
        assert sys.stdin.readline() == "restored\n"
        submit(range(1, 5))
        await_jobs(processes, 10)


def own_node():
    """The node of a busy Celery worker is killed. The worker has the addresses of the others.

    kombu can crash while it closes the broken connection, so the worker is restarted as by a service manager."""
    with workers(CELERY) as processes:
        for number in range(JOBS):
            job.delay(number)
        await_jobs(processes, 5)
        kill()
        assert len(done()) < JOBS, "the worker was idle"

        def are_done():
            if processes[0].poll() is not None:
                processes[0] = processes[0].again()
            return len(set(done())) == JOBS

        eventually("all jobs", are_done)


if __name__ == "__main__":
    # By the name that workers know the jobs by.
    import outage

    with tempfile.NamedTemporaryFile() as journal:
        os.environ["JOURNAL"] = journal.name
        getattr(outage, os.environ["SCENARIO"])()
    print("all well")
