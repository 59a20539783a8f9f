"""Busy Celery and rq workers on the node at argv[1], while the other two nodes are killed one after the other.

The node must run with `no-quorum-error loading`. Any failure is an exception."""

import os
import sys
import tempfile
import time

import redis
from celery import Celery
from kombu.transport.redis import Channel
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from rq import Queue

from survival import note
from workers import SERVERS, eventually, workers

JOBS = 40
URL = f"redis://{SERVERS[0]}/0"


class RetryingConnection(redis.Connection):
    """Resends a command after -LOADING, -UNCERTAIN or a lost connection. Busy workers need that: both applications
    give up on -UNCERTAIN, and rq on any error between two pops."""

    def __init__(self, **options):
        super().__init__(**{**options, "retry": Retry(ConstantBackoff(0.1), 100)})

    def read_response(self, *args, **options):
        try:
            return super().read_response(*args, **options)
        except redis.ResponseError as error:
            if str(error).startswith("UNCERTAIN"):
                raise redis.ConnectionError(str(error)) from error
            raise


class RetryingRedis(redis.Redis):
    @classmethod
    def from_url(cls, url, **options):
        return super().from_url(url, connection_class=RetryingConnection, **options)


Channel.connection_class = RetryingConnection
app = Celery("outage", broker=URL)


@app.task(acks_late=True, ignore_result=True)
def job(number):
    """Takes longer than its submission, so that a backlog forms."""
    time.sleep(0.1)
    note(number)


def main():
    queue = Queue("outage", connection=redis.Redis.from_url(URL))
    celery = [SERVERS, "celery", "-A", "outage", "worker", "--concurrency", "1", "--without-mingle"]
    rq = [SERVERS, "rq.cli", "worker", "--url", URL, "--connection-class", "outage.RetryingRedis", "outage"]

    def submit(numbers):
        queue.enqueue_many([Queue.prepare_data("outage.job", [JOBS + number]) for number in numbers])
        for number in numbers:
            job.delay(number)

    with tempfile.NamedTemporaryFile("r") as journal:
        os.environ["JOURNAL"] = journal.name

        def done():
            journal.seek(0)
            return {int(line) for line in journal if line.endswith("\n")}

        def counts():
            by_celery = sum(number < JOBS for number in done())
            return by_celery, len(done()) - by_celery

        with workers(celery, rq) as processes:
            submit(range(1))
            eventually("both workers", lambda: counts() == (1, 1))
            for numbers in (range(1, JOBS // 2), range(JOBS // 2, JOBS)):
                submit(numbers)
                print("kill", flush=True)
                assert sys.stdin.readline() == "killed\n"
            assert max(counts()) < JOBS, "a worker was idle when the outage began"

            def are_done():
                assert all(process.poll() is None for process in processes), "a worker ended"
                return len(done()) == 2 * JOBS

            eventually("all jobs", are_done)
    print("outage: all well")


if __name__ == "__main__":
    # By the name that workers know the jobs by.
    import outage

    outage.main()
