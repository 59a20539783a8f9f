"""The part `order` of perf/groups: the pause of a backup, and the cost of `ordered-pipelines`."""

import argparse
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from . import harness, resp
from .harness import RANDOM, Server
from .transactions import THREE_GROUPS, Compare, Start, request

LOADS = {"SET": ["SET", "{c}single", "v"], "MSET over three groups": request("MSET", THREE_GROUPS),
         "GET": ["GET", "f"]}


def longest_wait_ms(node: Server, words: list[str], done: threading.Event) -> float:
    """An error reply fails it."""
    longest_s, address = 0.0, ("127.0.0.1", node.port)
    with socket.create_connection(address, harness.TIMEOUT_S) as client, client.makefile("rb") as replies:
        while not done.is_set():
            start = time.monotonic()
            client.sendall(harness.encode(*words))
            resp.parse(replies)
            longest_s = max(longest_s, time.monotonic() - start)
    return 1000 * longest_s


def longest_waits_ms(node: Server, action: Callable[[], object]) -> list[float]:
    """For each of the loads, which run together while `action` does."""
    done = threading.Event()
    with ThreadPoolExecutor(len(LOADS)) as pool:
        clients = [pool.submit(longest_wait_ms, node, words, done) for words in LOADS.values()]
        try:
            action()
        finally:
            done.set()
    return [client.result() for client in clients]


def backups(options: argparse.Namespace, node: Server) -> None:
    durations_s = []

    def back_up() -> None:
        start = time.monotonic()
        with tempfile.TemporaryDirectory() as folder:
            command = [options.quorate, "backup", "--from", f"127.0.0.1:{node.port}", folder]
            subprocess.run(command, check=True, capture_output=True)
        durations_s.append(time.monotonic() - start)

    rounds = [(longest_waits_ms(node, back_up), longest_waits_ms(node, lambda: time.sleep(durations_s[-1])))
              for _ in range(10 * options.rounds)]
    harness.header("longest wait in ms", "without: median", "without: worst", "backup: median", "backup: worst")
    for index, name in enumerate(LOADS):
        during, without = ([waits[index] for waits in side] for side in zip(*rounds))  # noqa: B905
        harness.row(name, *(round(pick(waits)) for waits in (without, during) for pick in (statistics.median, max)))


def pipelines(node: Server, rounds: int, compare: Compare) -> None:
    def rate(setting: str, clients: int, depth: int, key: str) -> float:
        node.ask("CONFIG", "SET", "ordered-pipelines", setting)
        count, start = 64_000, time.monotonic()
        harness.benchmark(node, [["-r", "100000", "-n", str(count), "-c", str(clients), "-P", str(depth),
                                  "set", key, "v"]])
        return count / (time.monotonic() - start)

    harness.header("SET", "unordered /s", "ordered /s", "ratio", "range")
    for label, clients, depth, key in (("random keys; one client, pipelines of 1,000", 1, 1000, RANDOM),
                         ("random keys; 50 clients, pipelines of 16", 50, 16, RANDOM),
                         ("one slot; one client, pipelines of 1,000", 1, 1000, f"{{c}}{RANDOM}")):
        compare(label, [[rate(setting, clients, depth, key) for setting in ("no", "yes")] for _ in range(rounds)])


def run(options: argparse.Namespace, start: Start, compare: Compare) -> None:
    with ExitStack() as stack:
        node = start(stack)[0][0]
        node.ask("CONFIG", "SET", "keyspace-scope", "cluster")
        backups(options, node)
        print()
        pipelines(node, options.rounds, compare)
