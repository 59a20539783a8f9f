"""The load that scripts/optimize profiles. It needs only Python, and fails on any error reply.

The compiler keeps the branches that this load takes together, and moves the others aside. Functions that it never calls
are compiled as usual. So it needs each common path, in roughly the proportions in which servers spend their time.
"""

import os
import random
import socket
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from . import harness, resp, workloads
from .harness import Server

KEYS = 50_000
VALUE = "v" * 32

# A busy build machine must not cause an election or a timeout.
PATIENT = ["--cluster-election-ms", "3000", "--no-quorum-timeout", "60000"]

# `#` stands for a random key number, and `%` for one of a hundred.
STRINGS = ["GET k:#", f"SET k:# {VALUE}"]
MIXED = [
    *STRINGS, "SET e:# v PX 500", "SET x:# v EX 100", "INCR n:#", "DEL k:#", "EXPIRE k:# 100", "TTL x:#", "EXISTS k:#",
    "MGET" + " k:#" * 10, "MSET k:# v k:# v", "HSET h # v", "HSET h:% f% v", "HGET h:% f%", "HGETALL h:%",
    "ZADD z # #", "ZADD z:% % m%", "ZSCORE z #", "ZRANGE z 0 99 WITHSCORES", "SADD s #", "SADD s:% m%", "SISMEMBER s #",
    "LPUSH l:% v", "RPUSH l:% v", "LPOP l:%", "LRANGE l:% 0 99", "XADD x MAXLEN ~ 1000 * a 1 b 2",
    "XRANGE x - + COUNT 20", "PFADD p #", "PUBLISH c v", "SCAN # COUNT 100 MATCH *7", "PING",
]


class Client:
    def __init__(self, stack: ExitStack, server: Server) -> None:
        self.socket = stack.enter_context(socket.create_connection(("127.0.0.1", server.port), harness.TIMEOUT_S))
        self.replies = stack.enter_context(self.socket.makefile("rb"))

    def send(self, requests: Iterable[bytes]) -> None:
        self.socket.sendall(b"".join(requests))

    def skip_replies(self, count: int) -> None:
        while count:
            line = self.replies.readline()
            count -= 1
            if line[:1] in (b"-", b""):
                raise resp.Refused(line.decode(errors="replace").strip() or "the server closed the connection")
            if line[:1] == b"*":
                count += max(int(line[1:]), 0)
            elif line[:1] == b"$" and int(line[1:]) >= 0:
                self.replies.read(int(line[1:]) + 2)

    def call(self, *requests: bytes) -> None:
        self.send(requests)
        self.skip_replies(len(requests))


def request(template: str) -> bytes:
    words = (word.replace("#", str(random.randrange(KEYS))).replace("%", str(random.randrange(100)))
             for word in template.split())
    return harness.encode(*words)


@dataclass(frozen=True)
class Training:
    binary: Path
    percent: int

    def times(self, count: int) -> range:
        return range(max(1, count * self.percent // 100))

    def drive(self, server: Server, templates: Sequence[str], rounds: int, clients: int = 1, depth: int = 1) -> None:
        """In each round, every client sends a pipeline of the next command."""
        with ExitStack() as stack:
            connections = [Client(stack, server) for _ in range(clients)]
            for at in self.times(rounds):
                for client in connections:
                    client.send(request(templates[at % len(templates)]) for _ in range(depth))
                for client in connections:
                    client.skip_replies(depth)

    def drive_sessions(self, server: Server) -> None:
        """Transactions, scripts, blocking pops and subscriptions."""
        with ExitStack() as stack:
            client, worker, subscriber = (Client(stack, server) for _ in range(3))
            subscriber.call(request("SUBSCRIBE news"))
            for at in self.times(500):
                worker.send([request("BRPOP q 0")])
                client.call(*map(request, ["MULTI", "INCR n:#", f"SET k:# {VALUE}", "EXEC"]))
                client.call(*(harness.encode("EVAL", workloads.LIMITER, "1", f"r:{at}:{n}") for n in range(16)))
                client.call(request("LPUSH q v"), request("PUBLISH news v"))
                worker.skip_replies(1)
                subscriber.skip_replies(1)
            for _ in self.times(50):
                client.call(harness.encode("EVAL", workloads.ENCODER, "0"))

    def drive_all(self, server: Server) -> None:
        self.drive(server, STRINGS, 6000)
        self.drive(server, STRINGS, 300, clients=32)
        self.drive(server, STRINGS, 200, clients=16, depth=16)
        self.drive(server, MIXED, 10 * len(MIXED), clients=4, depth=16)
        for size, rounds in ((1024, 400), (16_384, 200), (1_000_000, 10)):
            self.drive(server, [f"SET large:% {'v' * size}", "GET large:%"], rounds, clients=4)
        self.drive_sessions(server)

    def drive_families(self, server: Server) -> None:
        """Every family of commands, on small and large values."""
        with ExitStack() as stack:
            client, data = Client(stack, server), list(workloads.sweep_data())
            for start in range(0, len(data), 1000):
                client.call(*data[start:start + 1000])
            for size, repeats in zip(workloads.SIZES, (1000, 10), strict=True):
                for line in workloads.SWEEP:
                    client.call(*[harness.encode(*line.replace("#", str(size)).split())] * len(self.times(repeats)))

    def drive_eviction(self, server: Server) -> None:
        limit = int(server.info("memory")["used_memory"])
        server.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        server.ask("CONFIG", "SET", "maxmemory", str(limit))
        self.drive(server, [f"SET cached:#:% {'v' * 256}", "GET k:#"], 400, clients=8, depth=16)

    def run(self) -> None:
        cpus = ",".join(map(str, os.sched_getaffinity(0)))
        medium = ["--durability", "medium"]
        for options in (["--cores", "1", *medium], ["--cores", "4"]):
            with ExitStack() as stack:
                folder = harness.directory(stack)
                server = harness.quorate(stack, self.binary, options, cpus, folder)
                self.drive_all(server)
                server.ask("SAVE")
                self.drive_families(server)
                stop([server])
                server = harness.quorate(stack, self.binary, options, cpus, folder)
                self.drive_eviction(server)
                stop([server])
        for options in (["--cores", "1", *medium], ["--cores", "4", *medium],
                        ["--cores", "2", "--io-backend", "epoll", "--read-lease", "yes"]):
            with ExitStack() as stack:
                nodes = harness.cluster(stack, self.binary, [*options, *PATIENT], cpus)
                self.drive_all(nodes[0])
                self.drive(nodes[1], STRINGS, 2000)
                self.drive(nodes[1], MIXED, 4 * len(MIXED), clients=4, depth=16)
                stop(nodes[::-1])


def stop(servers: Sequence[Server]) -> None:
    """Stops the servers cleanly, since they write their profiles at exit."""
    for server in servers:
        server.process.terminate()
    for server in servers:
        if server.process.wait(harness.TIMEOUT_S) != 0:
            raise RuntimeError(f"a server failed: {server.process.args!r}")
