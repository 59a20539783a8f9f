"""Jobs that workers at several nodes do while one of the nodes is killed.

Each job notes its number in a file, so nothing of what is judged here went through the server."""

import os
import sys
import tempfile
import time

from redis.backoff import ConstantBackoff
from redis.retry import Retry

from workers import PATIENCE_S, end_all, eventually, workers

# How long a job takes: enough that some are left when the node is killed.
JOB_S = 0.02


def note(number):
    """What a job does."""
    time.sleep(JOB_S)
    journal = os.open(os.environ["JOURNAL"], os.O_WRONLY | os.O_APPEND)
    os.write(journal, b"%d\n" % number)
    os.close(journal)


def submit_again(pool):
    """Repeats what breaks with a connection of redis-py's pool. Applications that make it from a URL leave that
    to whoever submits; a job that is done twice counts once here."""
    pool.set_retry(Retry(ConstantBackoff(0.1), 10 * PATIENCE_S))


def start_again(processes):
    """Starts those that ended, as a service manager does."""
    for at, process in enumerate(processes):
        if process.poll() is not None:
            processes[at] = process.again()


def expect_survival(name, commands, submit, jobs=400, lost_max=0, may_end=False, replace_when=None):
    """Runs workers, and submits jobs. Whoever started this kills a node when it reads "kill", and
    says so. At most `lost_max` jobs may be lost. Workers that `may_end` are started again.
    Once `replace_when` returns true, a new worker replaces the others."""
    with tempfile.NamedTemporaryFile("r") as journal:
        os.environ["JOURNAL"] = journal.name

        def done():
            journal.seek(0)
            return {int(line) for line in journal if line.endswith("\n")}

        with workers(*commands) as processes:
            submit(0)
            eventually("a first job", done)
            for number in range(1, jobs // 2):
                submit(number)
            print("kill", flush=True)
            assert sys.stdin.readline() == "killed\n"
            for number in range(jobs // 2, jobs):
                submit(number)
            if replace_when:
                eventually("the time to replace the workers", replace_when)
                assert all(process.poll() is None for process in processes), "a worker ended"
                end_all(processes)
                processes[:] = [processes[0].again()]
                # One more job, so that the new worker is not stopped during its startup.
                submit(jobs)
                jobs += 1

            def are_done():
                if may_end:
                    start_again(processes)
                return jobs - len(done()) <= lost_max

            eventually("all jobs", are_done)
            assert may_end or all(process.poll() is None for process in processes), "a worker ended"
        print(f"{name}: all well, {jobs - len(done())} lost")
