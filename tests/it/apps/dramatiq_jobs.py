"""dramatiq: its actors, and a script that runs them on the server at argv[1]; on the nodes at
argv[1:] while one of them is killed. Any failure is an exception."""

import time

import dramatiq
from dramatiq import group, pipeline
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import GroupCallbacks
from dramatiq.rate_limits import ConcurrentRateLimiter, WindowRateLimiter
from dramatiq.rate_limits.backends import RedisBackend as RateLimits
from dramatiq.results import ResultFailure, Results
from dramatiq.results.backends import RedisBackend as Outcomes

from survival import expect_survival, note as note_number, submit_again
from workers import HASH_TAG, PATIENCE_S, SERVERS, eventually, workers

URL = f"redis://{SERVERS[0]}"
PATIENCE_MS = PATIENCE_S * 1000

limits = RateLimits(url=URL)
# Each command looks for workers that died, and gives their messages to others.
broker = RedisBroker(url=URL, namespace=HASH_TAG or "dramatiq", heartbeat_timeout=3000, maintenance_chance=1_000_000)
broker.add_middleware(GroupCallbacks(limits))
broker.add_middleware(Results(backend=Outcomes(url=URL)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def add(one, other):
    return one + other


@dramatiq.actor(store_results=True, max_retries=0)
def fail(text):
    raise ValueError(text)


@dramatiq.actor(store_results=True, max_retries=3, min_backoff=50, max_backoff=100)
def succeed_at_third():
    tries = broker.client.incr("tries")
    if tries < 3:
        raise ValueError("too early")
    return tries


@dramatiq.actor(store_results=True)
def now():
    return time.time()


@dramatiq.actor
def note(text):
    broker.client.rpush("notes", text)


@dramatiq.actor(store_results=True)
def alone():
    """Whether nobody else does it."""
    with ConcurrentRateLimiter(limits, "alone", limit=1).acquire(raise_on_failure=False) as acquired:
        time.sleep(0.3)
        return acquired


@dramatiq.actor(store_results=True)
def rare():
    limiter = WindowRateLimiter(limits, "rare", limit=2, window=3600)
    with limiter.acquire(raise_on_failure=False) as acquired:
        return acquired


def result(message):
    return message.get_result(block=True, timeout=PATIENCE_MS)


def results():
    assert result(add.send(2, 3)) == 5
    assert result(succeed_at_third.send()) == 3
    try:
        result(fail.send("as told"))
        raise AssertionError("no failure")
    except ResultFailure as error:
        assert "as told" in str(error)


def compositions():
    sums = group(add.message(n, n) for n in range(20))
    sums.add_completion_callback(note.message("all done"))
    found = sums.run().get_results(block=True, timeout=PATIENCE_MS)
    assert sorted(found) == [2 * n for n in range(20)]
    eventually("the group's callback", lambda: broker.client.lrange("notes", 0, -1) == [b"all done"])
    steps = pipeline([add.message(1, 2), add.message(3), add.message(4)]).run()
    assert steps.get_result(block=True, timeout=PATIENCE_MS) == 10


@dramatiq.actor
def number(number):
    note_number(number)


def worker(servers):
    return [servers, "dramatiq", "dramatiq_jobs", "--processes", "1", "--threads", "4"]


def survive():
    """All messages are confirmed when they are done."""
    submit_again(broker.client.connection_pool)
    commands = [worker([server]) for server in SERVERS]
    # If the reply to a fetch is lost, its messages stay assigned to their worker until that exits.
    expect_survival("dramatiq", commands, number.send, replace_when=lambda: not broker.client.llen("dramatiq:default"))


def main():
    with workers(worker(SERVERS)):
        asked = time.time()
        later = now.send_with_options(delay=1000)
        results()
        compositions()
        assert sorted(result(one) for one in [alone.send(), alone.send()]) == [False, True]
        assert sorted(result(one) for one in [rare.send() for _ in range(3)]) == [False, True, True]
        assert result(later) >= asked + 1
        # Nothing is left to do, nor to be confirmed.
        broker.join("default", timeout=PATIENCE_MS)
    print("dramatiq: all well")


if __name__ == "__main__":
    # By the name that workers know the actors by.
    import dramatiq_jobs

    dramatiq_jobs.main() if len(SERVERS) == 1 else dramatiq_jobs.survive()
