"""The cells of perf/cores in which one client sends one request at a time, so that no cost is shared in a batch."""

import socket
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from . import harness, resp
from .harness import Server

REQUESTS = 1000
# Long enough for all threads to fall asleep.
PAUSE_S = 0.003
IDLE_S = 2
MODULES = harness.ROOT / "tests/it/apps/node_modules"
BULLMQ = harness.ROOT / "perf/loads/bullmq.js"
SCRIPTS = ".venv/lib/python*/site-packages/limits/resources/redis/lua_scripts"

Load = Callable[[], None]


def paced(stack: ExitStack, server: Server, request: Callable[[int], list[str]]) -> Load:
    connection = stack.enter_context(socket.create_connection(("127.0.0.1", server.port), harness.TIMEOUT_S))
    replies = stack.enter_context(connection.makefile("rb"))

    def send(number: int) -> None:
        connection.sendall(harness.encode(*request(number)))
        resp.parse(replies)
        time.sleep(PAUSE_S)

    def load() -> None:
        for number in range(REQUESTS):
            send(number)

    send(0)
    return load


def sets(stack: ExitStack, server: Server) -> Load:
    return paced(stack, server, lambda number: ["SET", f"key:{number}", "v"])


def gets(stack: ExitStack, server: Server) -> Load:
    return paced(stack, server, lambda number: ["GET", f"key:{number}"])


def rate_limiter(stack: ExitStack, server: Server) -> Load:
    """The fixed window of the Python package `limits`, which scripts/install installs."""
    sha = server.ask("SCRIPT", "LOAD", next(harness.ROOT.glob(f"{SCRIPTS}/incr_expire.lua")).read_text())
    return paced(stack, server, lambda number: ["EVALSHA", sha, "1", f"limit:{number}", "60", "1"])


def notified_sets(stack: ExitStack, server: Server) -> Load:
    subscriber = stack.enter_context(socket.create_connection(("127.0.0.1", server.port)))
    subscriber.sendall(harness.encode("PSUBSCRIBE", "__key*"))
    subscriber.recv(100)
    return sets(stack, server)


def bullmq(stack: ExitStack, server: Server) -> Load:
    """A request is a whole job. The program connects and warms up, and then waits for a line."""
    line = ["env", f"NODE_PATH={MODULES}", "node", str(BULLMQ), str(server.port), str(REQUESTS), "one-by-one"]
    process = stack.enter_context(subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0))
    stack.callback(process.kill)
    commands, reports = process.stdin, process.stdout
    assert commands and reports

    def await_report() -> None:
        if not reports.readline():
            raise RuntimeError("the BullMQ load failed")

    def load() -> None:
        commands.write(b"\n")
        await_report()

    await_report()
    return load


@dataclass
class Cell:
    prepare: Callable[[ExitStack, Server], Load]
    settings: list[str] = field(default_factory=list)
    is_cluster: bool = False


CELLS = {
    "SET": Cell(sets),
    "rate limiter": Cell(rate_limiter),
    "SET with notifications": Cell(notified_sets, ["--notify-keyspace-events", "KEA"]),
    "SET with the change feed": Cell(sets, ["--change-feed-size", "16mb"]),
    "BullMQ job": Cell(bullmq),
    "BullMQ job, undeclared keys in one slot": Cell(bullmq, ["--script-undeclared-keys", "slot"]),
    "GET, three nodes": Cell(gets, is_cluster=True),
    "SET, three nodes": Cell(sets, is_cluster=True),
}


@contextmanager
def nodes_of(cell: Cell, binary: Path, cores: int) -> Iterator[list[Server]]:
    with ExitStack() as stack:
        settings = ["--cores", cores, "--spin-us", 0, "--durability", "low", *cell.settings]
        if cell.is_cluster:
            yield harness.cluster(stack, binary, settings, "0")
        else:
            yield [harness.quorate(stack, binary, settings)]


def usage(nodes: list[Server], load: Load) -> tuple[float, float, float]:
    """Seconds, wake-ups and microseconds of CPU."""
    began, before = time.monotonic(), sum(node.wakeups() for node in nodes)
    cpu_us = sum(harness.cpu_us(nodes, load))
    return time.monotonic() - began, sum(node.wakeups() for node in nodes) - before, cpu_us


def measure(nodes: list[Server], load: Load) -> tuple[float, float]:
    """Wake-ups and microseconds of CPU per request, less those of the idle nodes."""
    idle_s, idle_wakeups, idle_us = usage(nodes, lambda: time.sleep(IDLE_S))
    seconds, wakeups, cpu_us = usage(nodes, load)
    share = seconds / idle_s
    return (wakeups - idle_wakeups * share) / REQUESTS, (cpu_us - idle_us * share) / REQUESTS


def run(binary: Path, names: list[str], core_counts: list[int], rounds: int) -> None:
    harness.header("one client", *(f"{cores} cores: {what}" for what in ("wake-ups", "µs") for cores in core_counts))
    for name in names:
        medians = []
        for cores in core_counts:
            with nodes_of(CELLS[name], binary, cores) as nodes, ExitStack() as stack:
                load = CELLS[name].prepare(stack, nodes[0])
                runs = [measure(nodes, load) for _ in range(rounds)]
            medians.append([statistics.median(values) for values in zip(*runs)])  # noqa: B905
        harness.row(name, *(f"{one[0]:.1f}" for one in medians), *(round(one[1]) for one in medians))
