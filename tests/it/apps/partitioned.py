"""Django's cache, redis-py's pipelines, Celery and rq on the node at argv[1], while its cluster is split and its slots
move. Answers each "check" on stdin once each has run another whole round."""

import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery, chain, group
from django.conf import settings
from django.core.cache import cache
from redis import Redis
from rq import Queue
from rq.job import Job

import rq_jobs
from workers import PATIENCE_S, SERVERS, eventually, workers

URL = f"redis://{SERVERS[0]}"
BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": f"{URL}/1"}})

# Two splits, and a move from two groups.
OWNER_CHANGES = 4
left_to_maintenance = []

app = Celery("partitioned", broker=URL, backend=URL)
# kombu binds a queue that expires with a script over two slots.
app.conf.update(control_queue_expires=None, event_queue_expires=None)


@app.task(name="add")
def add(one, other):
    return one + other


def django_round(number):
    pages = {f"page:{page}": number for page in range(30)}
    cache.set_many(pages, timeout=600)
    assert cache.get_many(pages) == pages
    assert cache.incr("page:0") == number + 1
    cache.delete_many(list(pages)[10:])
    assert len(cache.get_many(pages)) == 10


def pipeline_round(number):
    def swap(pipeline):
        one, other = pipeline.mget("a", "b")
        pipeline.multi()
        pipeline.set("a", other).set("b", one)

    with Redis.from_url(f"{URL}/2") as redis:
        replies = redis.pipeline().incr("c").incr("d").mset({"a": 1, "b": 2}).execute()
        assert replies == [number + 1, number + 1, True]
        redis.transaction(swap, "a", "b")
        assert redis.mget("a", "b") == [b"2", b"1"]


def celery_round(number):
    assert group(add.s(number, n) for n in range(3))().get(PATIENCE_S) == [number, number + 1, number + 2]
    assert chain(add.s(number, 2), add.s(3))().get(PATIENCE_S) == number + 5


def rq_round(number):
    high, default = (Queue(name, connection=rq_jobs.redis) for name in ("high", "default"))
    first = high.enqueue(rq_jobs.add, number, 1)
    second = default.enqueue(rq_jobs.sum_of_dependencies, depends_on=first)
    started = time.monotonic()

    def result():
        # A change of a slot's owner aborts EXEC. rq then leaves a dependent job to its maintenance, every 10 minutes.
        if time.monotonic() > started + 10:
            left_to_maintenance.extend(default.ready_job_registry.cleanup())
            assert len(left_to_maintenance) <= OWNER_CHANGES
        return second.return_value(refresh=True)

    assert eventually("a result", result) == number + 1
    first.delete()
    assert not Job.exists(first.id, connection=rq_jobs.redis)


def main():
    counts = dict.fromkeys([django_round, pipeline_round, celery_round, rq_round], 0)
    stop = threading.Event()

    def repeat(run_round):
        while not stop.wait(0.02):
            run_round(counts[run_round])
            counts[run_round] += 1

    def await_rounds(tasks):
        before = dict(counts)

        def have_run():
            for task in filter(lambda task: task.done(), tasks):
                task.result()
            return all(counts[name] > count + 1 for name, count in before.items())

        eventually("a round of each", have_run)

    celery = [SERVERS, "celery", "-A", "partitioned", "worker", "--concurrency", "1"]
    commands = [celery, rq_jobs.worker(SERVERS, "high", "default")]
    with workers(*commands) as processes, ThreadPoolExecutor(len(counts)) as pool:
        tasks = [pool.submit(repeat, run_round) for run_round in counts]
        try:
            while sys.stdin.readline() == "check\n":
                await_rounds(tasks)
                assert all(process.poll() is None for process in processes), "a worker ended"
                print("all well", flush=True)
        finally:
            stop.set()
    print("stopped")


if __name__ == "__main__":
    main()
