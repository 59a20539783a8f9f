"""Moves one key of 500 MB between two groups of one node, while it gets 5,000 writes a second.

Extra memory is the peak of `used_memory` above what each node has while it holds the key at rest. The waits are those
of clients of other slots in either group, from the command to the end of the verification, and in the time before.
"""

import argparse
import multiprocessing
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from . import harness, moves
from .harness import Server

KEY, KEY_SLOT, KEY_BYTES = "{b}:large", "3300", 500_000_000
TARGET_KEY = "{a}:probe"
VALUE = "v" * 200
BATCH = 100_000

Words = tuple[str, ...]

# For each type: the command that adds item n, and those that change the key around item n.
TYPES: dict[str, tuple[Callable[[int], Words], Callable[[int], list[Words]]]] = {
    "hash": (lambda n: ("HSET", KEY, str(n), VALUE), lambda n: [("HDEL", KEY, str(n)), ("HSET", KEY, str(n), VALUE)]),
    "set": (lambda n: ("SADD", KEY, f"{n}{VALUE}"),
            lambda n: [(name, KEY, f"{n}{VALUE}") for name in ("SREM", "SADD")]),
    "zset": (lambda n: ("ZADD", KEY, str(n), f"{n}{VALUE}"), lambda n: [("ZINCRBY", KEY, "99", f"{n}{VALUE}")] * 2),
    "list": (lambda n: ("LPUSH", KEY, VALUE), lambda n: [("LPUSH", KEY, VALUE), ("RPOP", KEY)]),
    "stream": (lambda n: ("XADD", KEY, f"1-{n}", "f", VALUE),
               lambda n: [("XADD", KEY, "*", "f", "v"), ("XDEL", KEY, f"1-{n}")]),
    "string": (lambda n: ("SETRANGE", KEY, str(KEY_BYTES - 200 * (n + 1)), VALUE),
               lambda n: [("SETRANGE", KEY, str(200 * n + offset), "w") for offset in (0, 100)]),
}

COLUMNS = ["copy s", "pause ms", "extra MB: source", "target", "GET p99 ms: calm", "in the move", "GET max ms: calm",
           "in the move", "SET max ms: calm", "in the move"]


def used_mb(node: Server) -> float:
    return int(node.info("memory")["used_memory"]) / 1e6


def fill(source: Server, kind: str) -> list[list[bytes]]:
    """Creates `KEY`, and returns pipelines that change it."""
    count = 0
    while (source.ask("MEMORY", "USAGE", KEY) or 0) < KEY_BYTES or kind == "string" and count < KEY_BYTES // 200:
        harness.pipe(source, (harness.encode(*TYPES[kind][0](n)) for n in range(count, count + BATCH)))
        count += BATCH
    return [[harness.encode(*words) for n in random.sample(range(count), 12) for words in TYPES[kind][1](n)]
            for _ in range(4000)]


def measure(stack: ExitStack, source: Server, target: Server, load: list[list[bytes]]) -> list[float]:
    """The figures of `COLUMNS`."""
    done = multiprocessing.get_context("fork").Event()
    # Let a checkpoint end.
    time.sleep(2 * moves.CALM_S)
    probes: list[tuple[Server, Words]] = [(source, ("INCR", moves.MOVED_KEY))]
    others = ((source, moves.STAYING_KEY), (target, TARGET_KEY))
    probes += [(node, ("GET", key)) for node, key in others] + [(node, ("SET", key, "v")) for node, key in others]
    clients = [moves.start_client(stack, node.port, [[harness.encode(*words)]], moves.PROBE_INTERVAL_S, done)
               for node, words in probes]
    clients.append(moves.start_client(stack, source.port, load, moves.LOAD_INTERVAL_S, done))
    time.sleep(1 + moves.CALM_S)
    usage, start = [(used_mb(source), used_mb(target))], time.monotonic()

    def await_phase(*phases: str) -> float:
        def poll() -> bool:
            usage.append((used_mb(source), used_mb(target)))
            status = source.ask("RAFT", "MOVE", "STATUS")[0]
            if "aborted" in status or "diverged" in status:
                raise RuntimeError(f"the move failed: {status}")
            return any(phase in status for phase in phases)

        harness.until(poll, "the move")
        return time.monotonic()

    source.ask("RAFT", "MOVE", KEY_SLOT, KEY_SLOT, "TO", "8192")
    moved = await_phase("verifying", "dropping", "done")
    time.sleep(0.5)
    end = await_phase("dropping", "done")
    done.set()
    moving, *waits, _ = (client() for client in clients)
    time.sleep(moves.CALM_S)
    pause_ms = max(ms for at, ms in moving if moved - 2 * moves.HANDOVER_S < at + ms / 1000 and at < moved)
    source_mb, target_mb = zip(*usage)  # noqa: B905
    reads, writes = waits[0] + waits[1], waits[2] + waits[3]
    windows = ((start - moves.CALM_S, start), (start, end))
    return [moved - start, pause_ms, max(source_mb) - source_mb[0], max(0.0, max(target_mb) - used_mb(target)),
            *(moves.p99_ms(reads, *window) for window in windows),
            *(max(ms for at, ms in one if first <= at < last) for one in (reads, writes) for first, last in windows)]


@contextmanager
def logs_in_memory() -> Iterator[None]:
    """For the nodes that start meanwhile, which would otherwise share one disk."""
    previous, tempfile.tempdir = tempfile.tempdir, moves.MEMORY_FOLDER
    try:
        yield
    finally:
        tempfile.tempdir = previous


def run(options: argparse.Namespace, start_groups: Callable[[ExitStack], list[list[Server]]]) -> None:
    """`start_groups` starts two groups of one node."""
    harness.header("type", *COLUMNS)
    for kind in options.large_types:
        rounds = []
        for _ in range(options.rounds):
            with ExitStack() as stack:
                with logs_in_memory():
                    (source,), (target,) = start_groups(stack)
                rounds.append(measure(stack, source, target, fill(source, kind)))
        harness.row(kind, *map(statistics.median, zip(*rounds)))  # noqa: B905
