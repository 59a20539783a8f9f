"""Servers and tools as child processes that end with the test."""

import ctypes
import itertools
import signal
import socket
import subprocess
from pathlib import Path

from resp import PATIENCE, Client, Failure, wait_until

# The port blocks of src/rt/free_port.rs. Claiming one in the same way keeps clear of the Rust tests.
FIRST_PORT = 10_000
PEER_OFFSET = 10_000
BLOCK_PORTS = 600

PR_SET_PDEATHSIG = 1
prctl = ctypes.CDLL(None).prctl


def die_with_parent():
    prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL))


def is_free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def free_ports():
    """Yields ports that are free together with their peer ports, from blocks that this process holds."""
    with socket.socket(socket.AF_UNIX) as claim:
        for block in range(PEER_OFFSET // BLOCK_PORTS):
            try:
                claim.bind(f"\0quorate-test-ports-{block}")
            except OSError:
                continue
            first = FIRST_PORT + block * BLOCK_PORTS
            for port in range(first, first + BLOCK_PORTS):
                if is_free(port) and is_free(port + PEER_OFFSET):
                    yield port
            break
        else:
            raise Failure("no block of ports is free")
        yield from free_ports()


class Server:
    def __init__(self, arguments, port, directory, log):
        self.port, self.directory, self.log = port, directory, log
        self.address = f"127.0.0.1:{port}"
        self.client = None
        with log.open("wb") as output:
            self.process = subprocess.Popen(
                [*map(str, arguments), "--bind", "127.0.0.1", "--port", str(port), "--dir", directory],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                preexec_fn=die_with_parent,
            )

    def serves(self):
        if self.process.poll() is not None:
            raise Failure(f"a server exited with status {self.process.returncode}:\n{self.log_tail()}")
        try:
            self.client = self.client or Client(self.port)
            return isinstance(self.client.attempt([("DBSIZE",)])[0], int)
        except ConnectionError:
            self.disconnect()
            return False

    def log_tail(self):
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-8:])

    def disconnect(self):
        if self.client:
            self.client.close()
        self.client = None

    def stop(self):
        self.disconnect()
        self.process.kill()
        self.process.wait()


class Tool:
    """A run of one of quorate's tools."""

    def __init__(self, quorate, arguments, directory):
        self.arguments = list(map(str, arguments))
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self.process = subprocess.Popen([quorate, *self.arguments], cwd=directory, preexec_fn=die_with_parent, **pipes)

    def finish(self, stdin=b"", statuses=(0,)):
        """Checks its exit status and returns its standard output."""
        try:
            stdout, stderr = self.process.communicate(stdin, 2 * PATIENCE)
        finally:
            self.stop()
        if (status := self.process.returncode) not in statuses:
            report = b"" if "-" in self.arguments else stdout[-400:]
            output = (report + stderr.split(b"usage:")[0][-600:]).decode(errors="replace").strip()
            expected = " or ".join(map(str, statuses))
            raise Failure(f"`quorate {' '.join(self.arguments)}`: status {status}, not {expected}\n{output}")
        return stdout

    def stop(self):
        self.process.kill()
        self.process.wait()


class Processes:
    """Starts everything below one temporary directory."""

    def __init__(self, quorate, redis, home):
        self.quorate, self.redis, self.home = quorate, redis, Path(home)
        self.ports = free_ports()
        self.numbers = itertools.count()
        self.servers, self.tools = [], []

    def path(self, name):
        """An unused path that ends in `name`. Its parent exists and is empty."""
        parent = self.home / str(next(self.numbers))
        parent.mkdir()
        return parent / name

    def file(self, name, content):
        path = self.path(name)
        path.write_bytes(content)
        return path

    def start(self, arguments, directory):
        directory = directory or self.path("data")
        directory.mkdir(exist_ok=True)
        server = Server(arguments, next(self.ports), directory, self.path("log"))
        self.servers.append(server)
        wait_until("a server has loaded its data", server.serves)
        return server

    def start_quorate(self, directory=None, cores=3):
        return self.start([self.quorate, "--cores", cores, "--spin-us", 0, "--durability", "low"], directory)

    def start_redis(self, directory=None, *options):
        # The high rate of background tasks ends rewrites, full syncs and active expiry sooner.
        common = ["--save", "", "--hz", 100, "--appendfsync", "no", "--auto-aof-rewrite-percentage", 0]
        replication = ["--repl-diskless-sync-delay", 0, "--repl-backlog-size", "100mb"]
        return self.start([self.redis, *common, *replication, *options], directory)

    def stop(self, keep=()):
        for server in self.servers:
            if server not in keep:
                server.stop()
        self.servers = [server for server in self.servers if server in keep]

    def start_tool(self, *arguments):
        self.tools.append(Tool(self.quorate, arguments, self.home))
        return self.tools[-1]

    def tool(self, *arguments, stdin=b"", statuses=(0,)):
        return self.start_tool(*arguments).finish(stdin, statuses)

    def close(self):
        for tool in self.tools:
            tool.stop()
        self.stop()
