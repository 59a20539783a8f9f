"""Resident memory by type and size, as a ratio to the better of Redis 8 and Valkey 9.

A cell loads a fresh server with 100,000 keys of 16 bytes, or as many as hold 100 MB of payload or 500,000 stream
entries. It counts the growth of anonymous resident memory over the idle server. A collection has ten elements, or many
of 20 bytes; an element is added by the same command as the others of its key, except in a stream. The target is a mean
ratio of at most 1 for each type, and no cell above 1.1.
"""

import socket
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from . import harness

KEYS_MAX = 100_000
PAYLOAD_BYTES = 100_000_000
STREAM_ENTRIES_MAX = 500_000
SIZES = [100, 300, 1000, 1024, 3000, 10_000, 30_000, 65_536]
SHORT_ELEMENT_BYTES = 20
KEY = b"key:" + b"#" * 12
REST_S = 3


def text(number: int, length: int) -> bytes:
    return (b"e%d" % number).ljust(length, b"x")


def request(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def fields(count: int, length: int) -> list[bytes]:
    name_bytes = min(length // 2, 8)
    return [word for at in range(count) for word in (text(at, name_bytes), text(at, length - name_bytes))]


# The requests that write one key, given the number and the length of its elements.
WRITERS: dict[str, Callable[[int, int], list[bytes]]] = {
    "string": lambda _, length: [request(b"SET", KEY, text(0, length))],
    "hash": lambda count, length: [request(b"HSET", KEY, *fields(count, length))],
    "set": lambda count, length: [request(b"SADD", KEY, *(text(at, length) for at in range(count)))],
    "zset": lambda count, length: [
        request(b"ZADD", KEY, *(word for at in range(count) for word in (b"%d" % at, text(at, length))))],
    "list": lambda count, length: [request(b"RPUSH", KEY, *(text(at, length) for at in range(count)))],
    "stream": lambda count, length: [
        request(b"XADD", KEY, b"%d-0" % (1_700_000_000_000 + 7 * at), b"data", text(at, length))
        for at in range(count)],
}


@dataclass(frozen=True)
class Cell:
    kind: str
    elements: int
    element_bytes: int

    @property
    def keys(self) -> int:
        keys_max = STREAM_ENTRIES_MAX // self.elements if self.kind == "stream" else KEYS_MAX
        return min(keys_max, PAYLOAD_BYTES // (self.elements * self.element_bytes))


def cells(kind: str, sizes: list[int]) -> list[Cell]:
    if kind == "string":
        return [Cell(kind, 1, size) for size in sizes]
    short = [Cell(kind, size // SHORT_ELEMENT_BYTES, SHORT_ELEMENT_BYTES) for size in sizes]
    return list(dict.fromkeys([*(Cell(kind, 10, size // 10) for size in sizes), *short]))


def anonymous_bytes(server: harness.Server) -> int:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return int(status.split("RssAnon:")[1].split()[0]) * 1024


def load(server: harness.Server, cell: Cell) -> None:
    """Sends about 100 kB at a time, and waits for the replies."""
    template = b"".join(WRITERS[cell.kind](cell.elements, cell.element_bytes))
    batch = max(1, 100_000 // len(template))
    with socket.create_connection(("127.0.0.1", server.port), harness.TIMEOUT_S) as connection:
        for first in range(0, cell.keys, batch):
            numbers = range(first, min(first + batch, cell.keys))
            connection.sendall(b"".join(template.replace(KEY, b"key:%012d" % at) for at in numbers) + b"PING\r\n")
            replies = b""
            while not replies.endswith(b"+PONG\r\n"):
                received = connection.recv(1 << 20)
                if not received:
                    raise RuntimeError(f"{cell}: the server closed the connection")
                replies += received
            if b"\n-" in b"\n" + replies:
                raise RuntimeError(f"{cell}: {replies[:200]!r}")


def bytes_per_key(start: Callable[[ExitStack], harness.Server], measured: list[Cell]) -> list[float]:
    """The servers of all cells rest together."""
    with ExitStack() as stack:
        servers = [start(stack) for _ in measured]
        time.sleep(REST_S)
        idle = [anonymous_bytes(server) for server in servers]
        for server, cell in zip(servers, measured, strict=True):
            load(server, cell)
        time.sleep(REST_S)
        return [(anonymous_bytes(server) - before) / cell.keys
                for server, before, cell in zip(servers, idle, measured, strict=True)]


def starter(binary: Path, is_peer: bool) -> Callable[[ExitStack], harness.Server]:
    options = ["--cores", 1, "--durability", "low", "--spin-us", 0]
    return lambda stack: harness.peer(stack, binary, []) if is_peer else harness.quorate(stack, binary, options)


def main(words: list[str]) -> int:
    parser = harness.parser(__doc__.splitlines()[0])
    harness.add_peers(parser)
    parser.set_defaults(rounds=1)
    parser.add_argument("--types", nargs="+", choices=list(WRITERS), default=list(WRITERS))
    parser.add_argument("--sizes", nargs="+", type=int, default=SIZES, help="payload bytes per key")
    options = parser.parse_args(words)
    starters = [starter(options.quorate, False), *(starter(peer, True) for peer in options.peers)]
    harness.header("type", "elements", "bytes each", "quorate", *map(harness.peer_name, options.peers), "ratio")
    ratios: dict[str, list[float]] = {kind: [] for kind in options.types}
    for kind in options.types:
        measured = cells(kind, options.sizes)
        rounds = [[bytes_per_key(start, measured) for start in starters] for _ in range(options.rounds)]
        for at, cell in enumerate(measured):
            own, *peers = (statistics.median(one[server][at] for one in rounds) for server in range(len(starters)))
            ratios[kind].append(own / min(peers))
            harness.row(kind, cell.elements, cell.element_bytes, round(own), *map(round, peers), ratios[kind][-1])
    print()
    harness.header("type", "lowest ratio", "mean", "highest")
    for kind, found in ratios.items():
        harness.row(kind, min(found), statistics.geometric_mean(found), max(found))
    return 0
