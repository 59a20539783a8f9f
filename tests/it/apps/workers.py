"""Workers of an application: processes that end with the script that started them."""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent

# Where the server is: a worker is told by who started it, a script by its arguments. Of several,
# all lead to one dataset.
SERVERS = os.environ["SERVERS"].split(",") if "SERVERS" in os.environ else sys.argv[1:]

# On a partitioned cluster: the hash tag that begins all keys of the application.
HASH_TAG = os.environ.get("HASH_TAG")

# Longest that anything is waited for: a debug build on two busy cores.
PATIENCE_S = 60


def eventually(what, done):
    """Waits until `done` answers something, and answers it."""
    end = time.monotonic() + PATIENCE_S
    while True:
        found = done()
        if found:
            return found
        assert time.monotonic() < end, f"waited in vain for: {what}"
        time.sleep(0.02)


class Worker(subprocess.Popen):
    def __init__(self, command, **options):
        self.options = options
        super().__init__(command, **options)

    def again(self):
        """Another process like this one."""
        return Worker(self.args, **self.options)


@contextlib.contextmanager
def workers(*commands):
    """Runs Python modules in a directory of their own, each given as the servers that it is told
    of, its name and its arguments.

    Yields the list of the processes, which may be changed. What they said is shown when something fails."""
    # By default Python would end at once, and leave the directory.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("it took too long"))
    path = os.pathsep.join(filter(None, [str(HERE), os.environ.get("PYTHONPATH")]))
    with tempfile.TemporaryDirectory() as directory:
        processes = []
        try:
            for number, (servers, *command) in enumerate(commands):
                environment = {**os.environ, "PYTHONPATH": path, "SERVERS": ",".join(servers)}
                output = open(Path(directory, f"output{number}"), "a+")
                process = Worker(
                    [sys.executable, "-m", *command],
                    cwd=directory,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                )
                processes.append(process)
            yield processes
        except BaseException:
            for process in processes:
                output = process.options["stdout"]
                output.seek(0)
                print(f"--- {process.args}\n{output.read()}", file=sys.stderr)
            raise
        finally:
            end_all(processes)


def end_all(processes):
    """As a service manager ends them."""
    for process in processes:
        process.terminate()
    end = time.monotonic() + 10
    for process in processes:
        try:
            process.wait(max(0, end - time.monotonic()))
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
