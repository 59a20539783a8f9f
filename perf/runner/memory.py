"""Bytes that a key takes: each server is loaded with the same keys, and its resident memory is read.

What counts is anonymous resident memory above that of the idle server, after a rest. Keys have 16 bytes. Of
collections there are as many keys as `--collections` says, of strings as many as `--strings`.
"""

import argparse
import socket
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Optional

from . import machine, resp, servers
from .results import directory as results_directory

PERF = Path(__file__).resolve().parent.parent

BATCH = 10_000


def bulk(word):
    return b"$%d\r\n%b\r\n" % (len(word), word)


def command(*words):
    return b"*%d\r\n" % len(words) + b"".join(map(bulk, words))


def key(number):
    return b"key:%012d" % number


def string(number):
    return b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$32\r\nvalue:%026d\r\n" % (number, number)


def volatile(number):
    return (
        b"*5\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$32\r\nvalue:%026d\r\n$2\r\nEX\r\n$5\r\n%05d\r\n"
        % (number, number, 20_000 + number % 70_000)
    )


def hash10(number):
    pairs = [b"field%d" % at if part == 0 else b"value%d" % (number % 1000 + at)
             for at in range(10) for part in range(2)]
    return command(b"HSET", key(number), *pairs)


def set10(number):
    return command(b"SADD", key(number), *(b"%d" % (number % 1000 + at) for at in range(10)))


def zset10(number):
    pairs = [b"%d" % (number % 100 + at) if part == 0 else b"member%d" % at
             for at in range(10) for part in range(2)]
    return command(b"ZADD", key(number), *pairs)


def list10(number):
    return command(b"RPUSH", key(number), *(b"element:%07d" % (number + at) for at in range(10)))


def entry_id(number):
    return b"%013d-0" % (1_700_000_000_000 + 7 * number)


def entry(number):
    """An event as BullMQ writes them, in one stream."""
    fields = (b"event", b"completed", b"jobId", b"%d" % number, b"prev", b"active")
    return command(b"XADD", b"events", entry_id(number), *fields)


def pending(number):
    """An entry of that stream that one of 20 consumers has."""
    consumer = b"consumer %d" % (number // 10 % 20)
    return command(
        b"XCLAIM", b"events", b"workers", consumer, b"0", entry_id(number), b"FORCE", b"JUSTID"
    )


@dataclass(frozen=True)
class Kind:
    """What is counted: what writes one, and the bytes of its reply."""

    write: Callable[[int], bytes]
    reply_bytes: int = 5
    is_string: bool = False
    # Written first, and not counted.
    before: Optional["Kind"] = None


ENTRY = Kind(entry, reply_bytes=22)

# By name in the record.
KINDS = {
    "string of 32 bytes": Kind(string, is_string=True),
    "the same with an expiry": Kind(volatile, is_string=True),
    "hash of 10 short fields": Kind(hash10),
    "set of 10 integers": Kind(set10),
    "sorted set of 10": Kind(zset10),
    "list of 10 (15 bytes each)": Kind(list10),
    "entry of a stream": ENTRY,
    "pending entry of a group": Kind(pending, reply_bytes=26, before=ENTRY),
}


def load(port, kind, count):
    """Writes 0..count of a kind, a batch at a time."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.settimeout(120)
        for begin in range(0, count, BATCH):
            numbers = range(begin, min(begin + BATCH, count))
            connection.sendall(b"".join(map(kind.write, numbers)))
            left = kind.reply_bytes * len(numbers)
            while left:
                got = connection.recv(min(left, 1 << 20))
                if not got or got.startswith(b"-"):
                    raise servers.ServerFailed(f"answered {got[:80]!r}")
                left -= len(got)


def anonymous_bytes(pid):
    with open(f"/proc/{pid}/status", encoding="ascii") as status:
        line = next(line for line in status if line.startswith("RssAnon:"))
    return int(line.split()[1]) * 1024


def measure(program, kind, count, rest_s, scratch):
    """Bytes per key, and of the idle server."""
    server = servers.start(program, "low", 0, scratch)
    try:
        if kind.before:
            load(server.port, kind.before, count)
            resp.ask(server.port, "XGROUP", "CREATE", "events", "workers", "0")
        time.sleep(3)
        idle = anonymous_bytes(server.pid)
        load(server.port, kind, count)
        time.sleep(rest_s)
        return (anonymous_bytes(server.pid) - idle) / count, idle
    finally:
        server.end()


def programs(options):
    extra = ["--checkpoint-log-size", "64gb"]
    found = {
        "quorate": lambda: (options.quorate, servers.quorate_arguments(0, extra)),
        "redis": lambda: (servers.find_installed("redis-server"), servers.redis_arguments),
        "valkey": lambda: (servers.find_valkey(PERF), servers.redis_arguments),
    }
    for name in options.servers.split(","):
        binary, arguments = found[name]()
        binary = Path(binary).absolute()
        yield servers.Program(name, servers.version_of(binary), binary, arguments)


def table(results, names):
    """The record's table: a row a kind, a column a server."""
    lines = ["| bytes per key | " + " | ".join(names) + " |", "|---" * (len(names) + 1) + "|"]
    for kind, figures in results.items():
        cells = [f"{figures[name][0]:.0f}" for name in names]
        lines.append(f"| {kind} | " + " | ".join(cells) + " |")
    idle = [min(figures[name][1] for figures in results.values()) for name in names]
    lines.append("| idle server, MB | " + " | ".join(f"{each / 1e6:.1f}" for each in idle) + " |")
    return "\n".join(lines)


def main(words):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--quorate", default="target/release/quorate", help="binary (default: %(default)s)")
    add("--servers", default="quorate,redis,valkey")
    add("--strings", type=int, default=10_000_000)
    add("--collections", type=int, default=3_000_000)
    add("--kinds", default="", help="parts of names, with commas; default: all")
    add("--rest", type=float, default=30, help="seconds before memory is read")
    add("--scratch", default="/tmp", help="where the servers' data lies")
    add("--no-record", action="store_true")
    options = parser.parse_args(words)
    parts = [part for part in options.kinds.split(",") if part]
    chosen = list(programs(options))
    results = {}
    for name, kind in KINDS.items():
        if parts and not any(part in name for part in parts):
            continue
        count = options.strings if kind.is_string else options.collections
        results[name] = {}
        for program in chosen:
            figures = measure(program, kind, count, options.rest, options.scratch)
            results[name][program.name] = figures
            print(f"{name}: {program.name} {figures[0]:.1f}", file=sys.stderr)
    if not results:
        parser.error(f"--kinds: none of {', '.join(KINDS)}")
    text = table(results, [program.name for program in chosen])
    print(text)
    if not options.no_record:
        versions = "\n".join(f"- {program.name}: {program.version}" for program in chosen)
        about = (
            f"Anonymous resident memory above the idle server's, {options.rest:.0f} s after the load: "
            f"{options.strings:,} strings, {options.collections:,} of each collection, keys of 16 bytes, "
            f"one core. {machine.describe()['cpu']}.\n\n{versions}\n"
        )
        record = results_directory() / "memory.md"
        record.write_text(f"# Memory per key\n\n{text}\n\n{about}", encoding="utf-8")
        print(f"written: {record}", file=sys.stderr)
    return 0
