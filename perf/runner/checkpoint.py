"""What a checkpoint costs after a part of the keys changed, beside the first one.

One node alone on its core. Its log says of each checkpoint how long it took and how many bytes it
handed to the storage engine; the kernel says what the process wrote, also while nothing happens.
"""

import argparse
import random
import re
import socket
import sys
import time
from pathlib import Path

from . import machine, main as perf_run, record, resp, servers

BATCH = 10_000
WITHIN_S = 600
COMPLETE = re.compile(r"checkpoint complete.*?took_ms=(\d+) written_bytes=(\d+) bytes=(\d+)")
COLOURS = re.compile(r"\x1b\[[0-9;]*m")


def parse(arguments):
    parser = argparse.ArgumentParser(prog="perf/checkpoint", description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--quorate", help="binary to measure (default: that of scripts/optimize)")
    add("--keys", type=int, default=10_000_000)
    add("--value-bytes", type=int, default=32)
    add("--changed", type=float, default=0.01, help="part of the keys that changes before each")
    add("--rounds", type=int, default=3, help="checkpoints after the first")
    add("--idle", type=float, default=60.0, help="seconds to look at what is written afterwards")
    add("--server-core", type=int, default=0)
    add("--scratch", default="/tmp", help="where the data directory is made")
    options = parser.parse_args(arguments)
    # None that the log's growth would begin by itself.
    options.quorate_args = "--checkpoint-log-size 1024gb"
    return options


def main(arguments):
    options = parse(arguments)
    try:
        program = perf_run.program("quorate", options)
        server = servers.start(program, "low", options.server_core, options.scratch)
        try:
            rows = measure(server, options)
        finally:
            server.end()
    except (servers.ServerFailed, OSError) as failure:
        print(f"perf/checkpoint: {failure}", file=sys.stderr)
        return 1
    print("\n".join(markdown(rows, options, machine.describe())))
    return 0


def measure(server, options):
    """A row for each checkpoint, and one for the time after them."""
    write(server.port, range(options.keys), options.value_bytes)
    rows = [save(server, "first, of all keys")]
    for _ in range(options.rounds):
        changed = random.sample(range(options.keys), int(options.keys * options.changed))
        write(server.port, changed, options.value_bytes)
        rows.append(save(server, f"{len(changed)} keys changed"))
    before = written(server.pid)
    time.sleep(options.idle)
    rows.append((f"{options.idle:.0f} s without a request", None, None, written(server.pid) - before))
    return rows


def write(port, keys, value_bytes):
    """Sets keys, a batch at a time."""
    value = random.randbytes(value_bytes // 2).hex().ljust(value_bytes, "x")
    with socket.create_connection(("127.0.0.1", port), timeout=WITHIN_S) as connection:
        for start in range(0, len(keys), BATCH):
            batch = keys[start : start + BATCH]
            lines = [f"SET key:{key:010} {value}\r\n" for key in batch]
            connection.sendall("".join(lines).encode())
            missing = len(batch) * len("+OK\r\n")
            while missing > 0:
                answer = connection.recv(missing)
                if not answer or b"-" in answer:
                    raise servers.ServerFailed(f"a write was refused: {answer[:100]}")
                missing -= len(answer)


def save(server, what):
    """Makes a checkpoint; answers (what, seconds, bytes handed over, bytes written)."""
    log = Path(server.directory) / "server.log"
    before, seen = written(server.pid), len(complete(log))
    resp.ask(server.port, "BGSAVE")
    deadline = time.monotonic() + WITHIN_S
    while len(complete(log)) == seen:
        if time.monotonic() > deadline or not server.alive():
            raise servers.ServerFailed(f"no checkpoint: {server.log_tail()}")
        time.sleep(0.05)
    took_ms, written_bytes, _ = complete(log)[-1]
    return (what, int(took_ms) / 1000, int(written_bytes), written(server.pid) - before)


def complete(log):
    return COMPLETE.findall(COLOURS.sub("", log.read_text(errors="replace")))


def written(pid):
    """Bytes that a process had written to disks."""
    lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)["write_bytes"])


def markdown(rows, options, facts):
    lines = [f"{options.keys} keys, values of {options.value_bytes} bytes; {facts}", ""]
    lines += record.table_head(
        ["checkpoint", "s", "MB handed over", "MB written", "s, of the first", "bytes, of the first"]
    )
    _, first_s, first_bytes, _ = rows[0]
    for what, took_s, handed, wrote in rows:
        told = [record.number(took_s, 2), record.number(handed and handed / 1e6, 1)]
        told.append(record.number(wrote / 1e6, 1))
        shares = (took_s and took_s / first_s, handed and handed / first_bytes)
        lines.append(record.row([what, *told, *map(record.percent, shares)]))
    return lines
