"""The part `transactions` of perf/groups: commands over several slots, under `keyspace-scope cluster`."""

import argparse
import signal
import socket
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from . import harness, resp
from .harness import RANDOM, Server

Compare = Callable[[str, list[list[float]]], None]
Start = Callable[[ExitStack], list[list[Server]]]

# Of three groups, `b` and `f` are in the first, `c` is in the second, and `a` in the third.
ONE_GROUP, TWO_GROUPS, THREE_GROUPS = "bf", "bc", "bca"
CLIENTS = 8


def request(name: str, keys: str) -> list[str]:
    return [name, *(word for key in keys for word in ([key, "v"] if name == "MSET" else [key]))]


def latencies_ms(node: Server, words: list[str], seconds: float) -> list[float]:
    """An error reply fails it."""
    waits, address, end = [], ("127.0.0.1", node.port), time.monotonic() + seconds
    with socket.create_connection(address, harness.TIMEOUT_S) as client, client.makefile("rb") as replies:
        while (start := time.monotonic()) < end:
            client.sendall(harness.encode(*words))
            resp.parse(replies)
            waits.append(1000 * (time.monotonic() - start))
    return waits


def latency(group: list[Server], rounds: int, compare: Compare) -> None:
    def median_ms(node: Server, words: list[str]) -> float:
        return statistics.median(latencies_ms(node, words, 0.3))

    leader, follower = group[:2]
    harness.header("one client, at the first group's leader", "baseline ms", "ms", "ratio", "range")
    for name in ("MSET", "MGET"):
        for label, node, baseline, keys in (("two slots of that group, against one slot", leader, "bb", ONE_GROUP),
                                            ("two groups, against that one", leader, ONE_GROUP, TWO_GROUPS),
                                            ("the same at a follower", follower, ONE_GROUP, TWO_GROUPS),
                                            ("two groups, against one slot", leader, "bb", TWO_GROUPS),
                                            ("three groups, against one", leader, ONE_GROUP, THREE_GROUPS)):
            compare(f"{name}: {label}", [[median_ms(node, request(name, one)) for one in (baseline, keys)]
                                         for _ in range(5 * rounds)])


def throughput(node: Server, rounds: int, compare: Compare) -> None:
    def rate(count: int, *words: str) -> float:
        start = time.monotonic()
        harness.benchmark(node, [["-r", "100000", "-n", str(count), *words]])
        return count / (time.monotonic() - start)

    def bulk_rate(scope: str) -> float:
        node.ask("CONFIG", "SET", "keyspace-scope", scope)
        return rate(300_000, "-c", "1", "-P", "10000", "set", f"{{b}}{RANDOM}", "v")

    one_slot = ["mset", f"{{b}}{RANDOM}", "v", f"{{b}}{RANDOM}", "v"]
    random_slots = ["mset", RANDOM, "v", RANDOM, "v"]
    harness.header("throughput", "baseline /s", "/s", "ratio", "range")
    compare("MSET of two random keys, against one slot; 50 clients",
            [[rate(30_000, *one_slot), rate(10_000, *random_slots)] for _ in range(rounds)])
    compare("MSET in two slots of a group, against one slot; 50 clients, pipelines of 16",
            [[rate(100_000, "-P", "16", *request("MSET", keys)) for keys in ("bb", ONE_GROUP)] for _ in range(rounds)])
    compare("MSET of two random keys, against one slot; one client, pipelines of 100",
            [[rate(30_000, "-c", "1", "-P", "100", *words) for words in (one_slot, random_slots)]
             for _ in range(rounds)])
    compare("SET, scope cluster against group; one client, pipelines of 10,000",
            [[bulk_rate("group"), bulk_rate("cluster")] for _ in range(3 * rounds)])


def contention(groups: list[list[Server]], seconds: float) -> None:
    harness.header("MSET of the same two keys in two groups", "/s", "median ms", "worst ms", "GET of one: median ms",
                   "worst ms")
    for nodes in (groups[0][:1], [group[0] for group in groups]):
        with ThreadPoolExecutor(CLIENTS * len(nodes) + 1) as pool:
            reader = pool.submit(latencies_ms, groups[0][0], ["GET", "b"], seconds)
            clients = pool.map(partial(latencies_ms, words=request("MSET", TWO_GROUPS), seconds=seconds),
                               nodes * CLIENTS)
            writes, reads = [wait for client in clients for wait in client], reader.result()
        harness.row(f"{CLIENTS * len(nodes)} clients on {len(nodes)} of the nodes", round(len(writes) / seconds),
                    statistics.median(writes), max(writes), statistics.median(reads), max(reads))


def outage(groups: list[list[Server]]) -> None:
    def report(label: str, *words: str) -> None:
        with socket.create_connection(address, harness.TIMEOUT_S) as client, client.makefile("rb") as replies:
            start = time.monotonic()
            client.sendall(harness.encode(*words))
            reply = replies.readline().split()[0].decode()
        harness.row(label, reply if reply.startswith("-") else "succeeds", 1000 * (time.monotonic() - start))

    address = "127.0.0.1", groups[0][0].port
    harness.header("while the third group is suspended", "reply", "ms")
    with ExitStack() as stack:
        for node in groups[2]:
            node.process.send_signal(signal.SIGSTOP)
            stack.callback(node.process.send_signal, signal.SIGCONT)
        report("the first MSET over it and the first group", *request("MSET", "ba"))
        report("GET of the key that this has locked", "GET", "b")
        report("the same at consistency stale", "WITH", "CONSISTENCY", "stale", "GET", "b")
        report("a later MSET over it and another slot", *request("MSET", "fa"))
        report("MSET over that other slot and the second group", *request("MSET", "fc"))
    report("GET of the locked key, as the group resumes", "GET", "b")


def run(options: argparse.Namespace, start: Start, compare: Compare) -> None:
    with ExitStack() as stack:
        groups = start(stack)
        groups[0][0].ask("CONFIG", "SET", "keyspace-scope", "cluster")
        latency(groups[0], options.rounds, compare)
        print()
        throughput(groups[0][0], options.rounds, compare)
        print()
        contention(groups, 2 * options.rounds)
        print()
        outage(groups)
