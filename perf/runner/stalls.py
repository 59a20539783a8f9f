"""The longest wait of a bystander, in ms, while a server does background work. All servers sync a log every second.

The bystander alternates a SET and a GET, one a millisecond. Each run has a fresh server, which may use both CPUs.
"""

import multiprocessing
import shlex
import socket
import statistics
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path

from . import harness
from .harness import RANDOM as R
from .harness import Server

CPUS = "0,1"

# A wait below this passes, however short the peers' waits are.
NEGLIGIBLE_MS = 10

# Given a server and the number of elements.
Step = Callable[[Server, int], object]


@dataclass
class Cell:
    prepare: Step
    work: Step


def load(server: Server, count: int, command: str) -> None:
    harness.benchmark(server, [shlex.split(f"-c 1 -P 200 -r 2000000000 -n {count} {command}")], CPUS)


def await_idle(server: Server) -> None:
    """Until no snapshot or rewrite of the log runs."""
    time.sleep(0.3)
    jobs = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress")
    harness.until(lambda: all(server.info("persistence")[job] == "0" for job in jobs), "a snapshot")


def filled_by(command: str) -> Step:
    def fill(server: Server, count: int) -> None:
        load(server, count, command)
        await_idle(server)

    return fill


def snapshot_during(command: str) -> Step:
    def work(server: Server, _: int) -> None:
        server.ask("BGSAVE")
        for _ in range(20):
            load(server, 200, command)
        await_idle(server)

    return work


def snapshot_of(command: str) -> Cell:
    return Cell(filled_by(command), snapshot_during(command))


def after(seconds: float, *words: str) -> Step:
    def work(server: Server, _: int) -> None:
        server.ask(*words)
        time.sleep(seconds)

    return work


def nothing(_server: Server, _count: int) -> None:
    pass


def fill_bitmap(server: Server, count: int) -> None:
    server.ask("SETRANGE", "big", str(count * 32), "x")
    await_idle(server)


def fill_expiring(server: Server, count: int) -> None:
    """Returns just before all keys expire."""
    at = int(time.time() + 3 + count / 200_000)
    load(server, count // 2, f"SET k:{R} x EXAT {at}")
    time.sleep(max(0, at - 0.5 - time.time()))


def await_expiry(server: Server, _: int) -> None:
    harness.until(lambda: server.ask("DBSIZE") <= 1000, "expiry")


def fill_cache(server: Server, count: int) -> None:
    server.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    filled_by(STRINGS)(server, count)


def halve_memory(server: Server, _: int) -> None:
    limit = int(server.info("memory")["used_memory"]) // 2
    server.ask("CONFIG", "SET", "maxmemory", str(limit))
    time.sleep(6)


def sync_to_client(server: Server, _: int) -> None:
    line = ["redis-cli", "-p", str(server.port), "--rdb", "-"]
    subprocess.run(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True, timeout=harness.TIMEOUT_S)


def set_large_values(server: Server, _: int) -> None:
    harness.benchmark(server, [shlex.split("-c 1 -t set -d 1000000 -r 200 -n 600")], CPUS)


HASH = f"HSET big f:{R} {'x' * 16}"
STRINGS = f"SET k:{R} {'x' * 32}"
CELLS = {
    "snapshot of one hash": snapshot_of(HASH),
    "snapshot of one sorted set": snapshot_of(f"ZADD big {R} m:{R}"),
    "snapshot of one set": snapshot_of(f"SADD big m:{R}"),
    "snapshot of one list": snapshot_of(f"RPUSH big {'x' * 64}"),
    "snapshot of one stream": snapshot_of(f"XADD big * f {'x' * 32}"),
    "snapshot of one bitmap": Cell(fill_bitmap, snapshot_during("BITFIELD big INCRBY u8 0 1")),
    "snapshot of strings": snapshot_of(STRINGS),
    "SYNC of one hash": Cell(filled_by(HASH), sync_to_client),
    "a growing hash": Cell(nothing, lambda server, count: load(server, count, HASH)),
    "UNLINK of a hash": Cell(filled_by(HASH), after(2, "UNLINK", "big")),
    "FLUSHALL ASYNC": Cell(filled_by(STRINGS), after(3, "FLUSHALL", "ASYNC")),
    "mass expiry": Cell(fill_expiring, await_expiry),
    "maxmemory is halved": Cell(fill_cache, halve_memory),
    "SET of 1 MB values": Cell(nothing, set_large_values),
}


def bystander(port: int, control: Connection) -> None:
    """Sends requests until `control` has a message, and then replies with the longest wait in seconds."""
    longest = 0.0
    with socket.create_connection(("127.0.0.1", port)) as link, link.makefile("rb") as replies:
        while not control.poll():
            for request, expected in ((b"SET bystander 1\r\n", b"+OK\r\n"), (b"GET absent\r\n", b"$-1\r\n")):
                began = time.perf_counter()
                link.sendall(request)
                reply = replies.readline()
                longest = max(longest, time.perf_counter() - began)
                if reply != expected:
                    raise RuntimeError(f"the bystander got {reply!r}")
                time.sleep(0.001)
    control.send(longest)


def longest_wait_ms(server: Server, cell: Cell, elements: int) -> float:
    cell.prepare(server, elements)
    control, remote = multiprocessing.Pipe()
    process = multiprocessing.Process(target=bystander, args=(server.port, remote), daemon=True)
    process.start()
    remote.close()
    time.sleep(0.1)
    cell.work(server, elements)
    control.send(None)
    longest: float = control.recv()
    process.join()
    return longest * 1000


def measure(binary: Path, is_own: bool, cell: Cell, elements: int) -> float:
    with ExitStack() as stack:
        if is_own:
            server = harness.quorate(stack, binary, ["--durability", "medium", "--cores", 1], CPUS)
        else:
            server = harness.peer(stack, binary, ["--appendonly", "yes", "--repl-diskless-sync-delay", 0], CPUS)
        return longest_wait_ms(server, cell, elements)


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    harness.add_peers(parser)
    parser.add_argument("--cells", nargs="+", default=[""], help="parts of the names of cells")
    parser.add_argument("--elements", type=int, default=3_000_000)
    options = parser.parse_args(argv)
    harness.header("meanwhile", "quorate", *map(harness.peer_name, options.peers))
    binaries, behind = [options.quorate, *options.peers], 0
    for name, cell in CELLS.items():
        if any(part in name for part in options.cells):
            runs = [[measure(binary, at == 0, cell, options.elements) for at, binary in enumerate(binaries)]
                    for _ in range(options.rounds)]
            own, *peers = (statistics.median(run[at] for run in runs) for at in range(len(binaries)))
            harness.row(name, *map(round, [own, *peers]))
            behind += own > max(NEGLIGIBLE_MS, min(peers))
    print(f"\n{behind} cells are above both {NEGLIGIBLE_MS} ms and the best peer")
    return 1 if behind else 0
