"""JSON documents and Bloom filters, against quorate's own hashes and sets on one core.

rates: requests per CPU second of the server, from 50 connections with pipelines of 16. The targets are 0.7 of HGET and
HSET for one field of a 1 kB document, half of that rate in a 10 MB document, and 0.8 of SADD for BF.ADD.
memory: bytes per key of a 1 kB document; the target is at most 1.5 times its text.
checkpoint: the longest wait of any client during a checkpoint of a large key that gets 5,000 writes a second; the
target is 10 ms. move: the same key moves between two groups of one node.
"""

import argparse
import base64
import json
import multiprocessing
import os
import random
import socket
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from . import groups, harness, large_moves, moves
from .distance import CPUS
from .harness import Server, encode
from .large_moves import KEY, Words

OPTIONS = ["--durability", "low", "--cores", 1, "--spin-us", 0]
CONNECTIONS, PIPELINE = 50, 16
# The round's number replaces this, so that each write changes its key.
ROUND = "#####"
# A hash or a document of 1 kB has this many fields.
FIELDS = 20
MEMBER_BYTES, RECORD_BYTES = 50, 100
# Bits per item of a filter's first layer at an error rate of 0.01.
BITS_PER_ITEM = 11.03
CHUNK_BYTES = 1_000_000


def text(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def field_value(number: int) -> str:
    return f"{ROUND}{number:033}"


def flat_document() -> dict[str, str]:
    return {f"field{at}": field_value(at) for at in range(FIELDS)}


def record(number: int) -> dict[str, object]:
    """About `RECORD_BYTES` of text."""
    return {"id": number, "name": field_value(number), "score": number % 1000 / 8, "tags": ["a", "b"], "on": True}


@dataclass
class Cell:
    title: str
    # The request for a random number.
    request: Callable[[int], Words]
    # The title of the cell that this one is compared with, and the ratio that it should reach.
    baseline: str = ""
    target: float = 0.0


def rate_cells(keys: int, members: int, records: int) -> list[Cell]:
    def key(number: int) -> int:
        return number // FIELDS % keys

    cells = [
        Cell("HGET", lambda n: ("HGET", f"hash:{key(n)}", f"field{n % FIELDS}")),
        Cell("HSET", lambda n: ("HSET", f"hash:{key(n)}", f"field{n % FIELDS}", field_value(n))),
        Cell("SADD", lambda n: ("SADD", "set", f"{ROUND}{n}")),
        Cell("BF.ADD", lambda n: ("BF.ADD", "filter", f"{ROUND}{n}"), "SADD", 0.8),
    ]

    def add_documents(title: str, place: Callable[[int], Words], baseline: str, target: float) -> None:
        cells.append(Cell(f"JSON.GET, {title}", lambda n: ("JSON.GET", *place(n)), baseline.format("GET"), target))
        cells.append(Cell(f"JSON.SET, {title}", lambda n: ("JSON.SET", *place(n), text(field_value(n))),
                          baseline.format("SET"), target))

    add_documents("1 kB", lambda n: (f"json:{key(n)}", f"$.field{n % FIELDS}"), "H{}", 0.7)
    add_documents("large object", lambda n: ("object", f"$.m{n % members}"), "JSON.{}, 1 kB", 0.5)
    add_documents("large array", lambda n: ("array", f"$[{n % records}].name"), "JSON.{}, 1 kB", 0.5)
    return cells


def append_records(key: str, count: int) -> Iterator[bytes]:
    yield encode("JSON.SET", key, "$", "[]")
    for first in range(0, count, 1000):
        yield encode("JSON.ARRAPPEND", key, "$", *(text(record(n)) for n in range(first, min(first + 1000, count))))


def run_load(server: Server, pipelines: list[bytes], lines_per_reply: int) -> None:
    """Keeps a pipeline in flight on each connection. Replies are only counted, so that the client is fast."""
    def await_replies(connection: socket.socket) -> None:
        replies = b"\n"
        while replies.count(b"\n") <= PIPELINE * lines_per_reply:
            received = connection.recv(65536)
            replies += received
            if not received or any(failure in replies for failure in (b"\n-", b"\n$-1", b"\n[]")):
                raise RuntimeError(f"a request failed or found nothing: {replies[:200]!r}")

    with ExitStack() as stack:
        connections = [stack.enter_context(socket.create_connection(("127.0.0.1", server.port), harness.TIMEOUT_S))
                       for _ in pipelines[:CONNECTIONS]]
        for at, pipeline in enumerate(pipelines):
            if at >= CONNECTIONS:
                await_replies(connections[at % CONNECTIONS])
            connections[at % CONNECTIONS].sendall(pipeline)
        for connection in connections:
            await_replies(connection)


def await_checkpoint(server: Server) -> None:
    harness.until(lambda: server.info("persistence")["rdb_bgsave_in_progress"] == "0", "a checkpoint")


def rates(options: argparse.Namespace) -> None:
    members, records = (int(options.document_mb * 1e6) // size for size in (MEMBER_BYTES, RECORD_BYTES))
    cells, dice = rate_cells(options.keys, members, records), random.Random(1)
    count = options.requests // PIPELINE
    loads = [[b"".join(encode(*cell.request(dice.getrandbits(40))) for _ in range(PIPELINE)) for _ in range(count)]
             for cell in cells]
    us: dict[str, list[float]] = {cell.title: [] for cell in cells}
    with ExitStack() as stack:
        server, fields = harness.quorate(stack, options.quorate, OPTIONS), flat_document()
        pairs = [word for pair in fields.items() for word in pair]
        harness.pipe(server, (encode("HSET", f"hash:{at}", *pairs) for at in range(options.keys)))
        harness.pipe(server, (encode("JSON.SET", f"json:{at}", "$", text(fields)) for at in range(options.keys)))
        harness.pipe(server, append_records("array", records))
        server.ask("JSON.SET", "object", "$", text({f"m{at}": field_value(at) for at in range(members)}))
        server.ask("BF.RESERVE", "filter", "0.01", str(options.requests * options.rounds))
        stack.callback(os.sched_setaffinity, 0, os.sched_getaffinity(0))
        os.sched_setaffinity(0, {1})
        for number in range(options.rounds):
            for cell, load in zip(cells, loads):  # noqa: B905
                pipelines = [one.replace(ROUND.encode(), b"%05d" % number) for one in load]
                await_checkpoint(server)
                run = partial(run_load, server, pipelines, 2 if "GET" in cell.title else 1)
                us[cell.title].append(sum(harness.cpu_us([server], run)) / (count * PIPELINE))
    harness.header("request", "µs", "baseline", "µs", "× its rate", "target")
    for cell in filter(lambda cell: cell.baseline, cells):
        own, baseline = us[cell.title], us[cell.baseline]
        ratio = statistics.median(other / one for one, other in zip(own, baseline))  # noqa: B905
        harness.row(cell.title, statistics.median(own), cell.baseline, statistics.median(baseline), ratio, cell.target)


def dataset_bytes(server: Server) -> int:
    return int(server.info("memory")["used_memory_dataset"])


def memory(options: argparse.Namespace) -> None:
    shapes = {"20 strings": flat_document(), "10 objects": [record(at) for at in range(10)],
              "200 integers": list(range(1000, 1200)), "50 floats": [1 / (3 + 7 * at) ** 0.5 for at in range(50)]}
    harness.header("document", "text bytes", "bytes per key", "× text")
    with ExitStack() as stack:
        server = harness.quorate(stack, options.quorate, OPTIONS)
        for title, shape in shapes.items():
            before, document = dataset_bytes(server), text(shape)
            harness.pipe(server, (encode("JSON.SET", f"{title}:{at}", "$", document) for at in range(options.keys)))
            size = (dataset_bytes(server) - before) / options.keys
            harness.row(title, len(document), round(size), size / len(document))


def fill_document(server: Server, size_bytes: int) -> list[list[bytes]]:
    """Creates `KEY`, and returns pipelines that change it."""
    count = size_bytes // RECORD_BYTES
    harness.pipe(server, append_records(KEY, count))
    return busy_load(lambda n: ("JSON.SET", KEY, f"$[{n % count}].name", text(field_value(n))))


def fill_filter(server: Server, size_bytes: int) -> list[list[bytes]]:
    """Like `fill_document`. About half of the bits are set, as in a full filter."""
    server.ask("BF.RESERVE", KEY, "0.01", str(int(8 * size_bytes / BITS_PER_ITEM * 1.001)))
    chunks = ((end, base64.b64encode(os.urandom(CHUNK_BYTES * 3 // 4)).decode())
              for end in range(CHUNK_BYTES, size_bytes + 1, CHUNK_BYTES))
    harness.pipe(server, (encode("BF.LOADCHUNK", KEY, str(end + 1), chunk) for end, chunk in chunks))
    return busy_load(lambda n: ("BF.ADD", KEY, str(n)))


def busy_load(request: Callable[[int], Words]) -> list[list[bytes]]:
    return [[encode(*request(random.getrandbits(40))) for _ in range(moves.LOAD_PIPELINE)] for _ in range(8000)]


LARGE_KEYS = {"JSON": fill_document, "Bloom": fill_filter}


def checkpoint(options: argparse.Namespace) -> None:
    harness.header("type", "checkpoint s", "longest wait ms: calm", "in a checkpoint", "in the worst one")
    for title, fill in LARGE_KEYS.items():
        with ExitStack() as stack:
            server = harness.quorate(stack, options.quorate, OPTIONS, CPUS)
            load, done = fill(server, options.large_mb * 1_000_000), multiprocessing.get_context("fork").Event()
            await_checkpoint(server)
            probe = [[encode("GET", "other")], [encode("SET", "other", "v")]]
            clients = [moves.start_client(stack, server.port, probe, moves.PROBE_INTERVAL_S, done),
                       moves.start_client(stack, server.port, load, moves.LOAD_INTERVAL_S, done)]
            time.sleep(1)
            rounds = []
            for _ in range(options.rounds):
                calm = time.monotonic()
                time.sleep(1)
                start = time.monotonic()
                server.ask("BGSAVE")
                await_checkpoint(server)
                rounds.append((calm, start, time.monotonic()))
            done.set()
            samples = [sample for client in clients for sample in client()]
        calm_ms = [longest_ms(samples, calm, start) for calm, start, _ in rounds]
        busy_ms = [longest_ms(samples, start, end) for _, start, end in rounds]
        seconds = [end - start for _, start, end in rounds]
        harness.row(title, *map(statistics.median, (seconds, calm_ms, busy_ms)), max(busy_ms))


def longest_ms(samples: moves.Samples, first: float, last: float) -> float:
    """The longest of the requests that overlap a period."""
    return max(ms for at, ms in samples if first <= at + ms / 1000 and at < last)


def move(options: argparse.Namespace) -> None:
    harness.header("type", *large_moves.COLUMNS)
    for title, fill in LARGE_KEYS.items():
        with ExitStack() as stack:
            with large_moves.logs_in_memory():
                (source,), (target,) = groups.partitioned(stack, options.quorate, 2, CPUS, size=1)
            harness.row(title, *large_moves.measure(stack, source, target, fill(source, options.large_mb * 1_000_000)))


PARTS = {"rates": rates, "memory": memory, "checkpoint": checkpoint, "move": move}


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    parser.set_defaults(rounds=5)
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS))
    parser.add_argument("--requests", type=int, default=200_000, help="per cell and round")
    parser.add_argument("--keys", type=int, default=10_000, help="hashes and documents of 1 kB")
    parser.add_argument("--document-mb", type=float, default=10, help="of the large documents in `rates`")
    parser.add_argument("--large-mb", type=int, default=100, help="of the keys in `checkpoint` and `move`")
    options = parser.parse_args(argv)
    for part in options.parts:
        PARTS[part](options)
        print()
    return 0
