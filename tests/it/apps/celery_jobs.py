"""celery: its tasks, and a script that runs them on the server at argv[1]; on the nodes at argv[1:]
while one of them is killed. Any failure is an exception."""

import time

from celery import Celery, chain, chord, group
from celery.exceptions import TaskRevokedError

from survival import expect_survival, note
from workers import HASH_TAG, PATIENCE_S, SERVERS, eventually, workers

URLS = [f"redis://{server}/0" for server in SERVERS]

app = Celery("celery_jobs", broker=URLS, backend=URLS[0])

# What is not confirmed comes again after some seconds.
app.conf.broker_transport_options = {
    "visibility_timeout": 3,
    "unacked_restore_interval": 1,
    "unacked_restore_throttle": 1,
    # A worker that loses its node while it holds this lock blocks all redelivery until it expires.
    "unacked_mutex_expire": 3,
}
if HASH_TAG:
    app.conf.broker_transport_options["global_keyprefix"] = HASH_TAG
    app.conf.result_backend_transport_options = {"global_keyprefix": HASH_TAG}


@app.task
def add(one, other):
    return one + other


@app.task
def total(numbers):
    return sum(numbers)


@app.task
def fail(text):
    raise ValueError(text)


@app.task(bind=True, max_retries=5)
def succeed_at_third(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task
def now():
    return time.time()


@app.task(bind=True)
def sleep(self, seconds):
    self.update_state(state="SLEEPS")
    time.sleep(seconds)


@app.task(acks_late=True, ignore_result=True)
def confirmed(number):
    note(number)


def results():
    result = add.delay(2, 3)
    assert result.get(PATIENCE_S) == 5
    assert app.AsyncResult(result.id).state == "SUCCESS"
    result.forget()
    assert app.AsyncResult(result.id).state == "PENDING"
    failed = fail.delay("as told")
    try:
        failed.get(PATIENCE_S)
        raise AssertionError("no failure")
    except ValueError as error:
        assert "as told" in str(error)
    assert succeed_at_third.delay().get(PATIENCE_S) == 2


def compositions():
    # It waits for all of them by pub/sub at once.
    sums = group(add.s(n, n) for n in range(20))()
    assert sums.get(PATIENCE_S) == [2 * n for n in range(20)]
    assert chain(add.s(1, 2), add.s(3), add.s(4))().get(PATIENCE_S) == 10
    assert chord([add.s(n, n) for n in range(20)])(total.s()).get(PATIENCE_S) == 380
    # A chord in a chain, with a group as its body's sequel.
    nested = chain(
        add.s(1, 1),
        group(add.s(1), add.s(2), add.s(3)),
        total.s(),
        group(add.s(0), add.s(1)),
    )
    assert nested().get(PATIENCE_S) == [12, 13]
    broken = chord([add.s(1, 1), fail.s("in a chord")])(total.s())
    try:
        broken.get(PATIENCE_S)
        raise AssertionError("no failure")
    except Exception as error:
        assert "in a chord" in str(error), error


def times():
    asked = time.time()
    later = now.apply_async(countdown=1)
    revoked = now.apply_async(countdown=1)
    revoked.revoke()
    assert later.get(PATIENCE_S) >= asked + 1
    expect_revoked(revoked)
    running = sleep.delay(PATIENCE_S)
    eventually("a task that runs", lambda: running.state == "SLEEPS")
    running.revoke(terminate=True)
    expect_revoked(running)


def expect_revoked(result):
    try:
        result.get(PATIENCE_S)
        raise AssertionError("it ran")
    except TaskRevokedError:
        assert result.state == "REVOKED"


def control():
    """What `celery inspect` and flower ask."""
    inspect = app.control.inspect(limit=1, timeout=PATIENCE_S)
    assert list(inspect.ping().values()) == [{"ok": "pong"}]
    (registered,) = inspect.registered().values()
    assert "celery_jobs.add" in registered, registered


WORKER = ["celery", "-A", "celery_jobs", "worker", "--concurrency", "2", "--without-mingle"]


def survive():
    """Tasks are confirmed when they are done. One that was popped and is not noted yet as such is
    lost with its worker's connection, as with Redis. A connection that breaks while kombu asks it for
    more ends the whole worker: "Unrecoverable error: 'NoneType' object has no attribute 'hostname'"."""
    order = [[*SERVERS[n:], *SERVERS[:n]] for n in range(len(SERVERS))]
    commands = [[servers, *WORKER, "--hostname", servers[0]] for servers in order]
    expect_survival("celery", commands, confirmed.delay, lost_max=1, may_end=True)


def main():
    with workers([SERVERS, *WORKER]):
        results()
        compositions()
        times()
        control()
    print("celery: all well")


if __name__ == "__main__":
    main() if len(SERVERS) == 1 else survive()
