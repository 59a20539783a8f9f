"""What partitioning costs. All groups have three nodes with one executor each.

split: the longest wait of clients on all six nodes while three become six. drop: how long the groups then take to
drop each other's keys, and the latency at the old leader meanwhile; the target is a p99 within twice the calm one.
move: a slot move under load, against Valkey's atomic migration; the targets are a pause of at most 50 ms, other
clients' p99 within twice the calm one, a copy as fast as Valkey's, and at most 64 MB more at the source.
order: the longest wait during a backup, whose target is 50 ms, and the cost of ordered-pipelines.
large-move: the move of one busy key of 500 MB; the targets are at most 64 MB more on each side, and waits of 10 ms.
forward: the latency of a command at a node of another group, with delayed links. cpu: a leader's CPU per request with
one group and with four. traffic: bytes between idle groups, read with `ss`.
scope: `keyspace-scope cluster` on three groups; the targets are a full SCAN within twice one group's time, and a
leader's CPU per single-slot command within 3 % of that under `group`. listeners: how soon a push reaches a blocked
client of another group, and what blocked, tracking and subscribed clients of other groups cost a leader.
transactions: commands over several slots; the target is an MSET over two groups within 3.5 times the latency of one in
a single group. Also contended keys, and a key that is locked for a group that is down.
"""

import argparse
import re
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from . import distance, harness, large_moves, moves, ordering, resp, transactions
from .distance import CPUS
from .harness import RANDOM, Server

# The parts that measure the defaults of these two settings turn them on.
OPTIONS = ["--cores", 1, "--spin-us", 0, "--keyspace-scope", "group", "--ordered-pipelines", "no"]
# Slot 3300: in the first of up to four groups.
KEY = f"{{b}}:{RANDOM}"
IDLE_S = 10
CALM_S = 5
PAUSE_S = 0.002


def await_groups(nodes: list[Server], count: int) -> None:
    def is_settled(node: Server) -> bool:
        info = node.info("cluster")
        is_clean = info.get("cluster_groups") == str(count) and info.get("cluster_unowned_keys") == "0"
        state = node.ask("CLUSTER", "INFO")
        return is_clean and "cluster_state:ok" in state and "cluster_slots_ok:16384" in state

    harness.until(lambda: all(map(is_settled, nodes)), f"{count} groups")


def partitioned(stack: ExitStack, binary: Path, count: int, cpus: str,
                reached_at: Callable[[int], int] = lambda port: port, size: int = 3) -> list[list[Server]]:
    """The groups in the order of their slots, each with its leader first. Peers connect to `reached_at(peer port)`."""
    if count == 1:
        return [harness.cluster(stack, binary, OPTIONS, cpus, reached_at)]
    free = harness.ports(2 * size * count)
    ports = dict(zip(free[::2], free[1::2]))  # noqa: B905
    members = {port: f"127.0.0.1:{port}@{reached_at(peer_port)}" for port, peer_port in ports.items()}
    common = [*OPTIONS, "--cluster-peers", ",".join(members.values()), "--expect", size * count, "--groups", count]
    nodes = [harness.launch(stack, binary, port, [*common, "--peer-port", peer, "--announce-address", members[port]],
                            cpus) for port, peer in ports.items()]
    await_groups(nodes, count)
    nodes.sort(key=lambda node: node.info("raft")["raft_role"] != "leader")
    nodes.sort(key=lambda node: int(node.info("cluster")["cluster_group"]))
    return [nodes[at:at + size] for at in range(0, len(nodes), size)]


def longest_wait_s(port: int, done: threading.Event) -> float:
    """Writes and reads keys of all slots, one request at a time. An error reply fails it."""
    longest_s, number = 0.0, 0
    with socket.create_connection(("127.0.0.1", port), harness.TIMEOUT_S) as client, client.makefile("rb") as replies:
        while not done.is_set():
            number += 1
            start = time.monotonic()
            client.sendall(harness.encode("INCR" if number % 2 else "GET", f"counter:{number % 1000}"))
            resp.parse(replies)
            longest_s = max(longest_s, time.monotonic() - start)
    return longest_s


def with_learners(stack: ExitStack, binary: Path, keys: int) -> list[Server]:
    """Three voters, the leader first, and three learners. All have `keys` keys."""
    nodes = harness.cluster(stack, binary, OPTIONS, CPUS)
    harness.pipe(nodes[0], (harness.encode("SET", f"key:{at}", "v" * 32) for at in range(keys)))
    seed = nodes[0].info("raft")["raft_leader_address"]
    seed = re.findall(rf"{seed}@\d+", nodes[0].ask("CLUSTER", "NODES"))[0]
    learners = [harness.quorate(stack, binary, [*OPTIONS, "--join", seed, "--join-as", "learner"], CPUS)
                for _ in range(3)]
    harness.until(lambda: all(node.ask("DBSIZE") == keys for node in learners), "the learners")
    return nodes + learners


def split_once(binary: Path, keys: int) -> tuple[float, float]:
    """The longest wait in ms from `RAFT SPLIT` until both groups have dropped the other's keys, and that time in s."""
    with ExitStack() as stack:
        nodes = with_learners(stack, binary, keys)
        pool, done = stack.enter_context(ThreadPoolExecutor(len(nodes))), threading.Event()
        stack.callback(done.set)
        clients = [pool.submit(longest_wait_s, node.port, done) for node in nodes]
        start = time.monotonic()
        # CLUSTER NODES, above, counts as a cluster client.
        nodes[0].ask("RAFT", "SPLIT", *(f"127.0.0.1:{node.port}" for node in nodes[3:]), "FORCE")
        await_groups(nodes, 2)
        done.set()
        return 1000 * max(client.result() for client in clients), time.monotonic() - start


def split(options: argparse.Namespace) -> None:
    waits_ms, totals_s = zip(*(split_once(options.quorate, options.keys) for _ in range(options.splits)))  # noqa: B905
    harness.header("keys", "splits", "longest wait: median ms", "worst ms", "whole split: median s")
    harness.row(options.keys, options.splits, statistics.median(waits_ms), max(waits_ms), statistics.median(totals_s))


def sample(port: int, words: list[str], done: threading.Event) -> list[tuple[float, float]]:
    """The start and the latency in ms of each request, with a pause after each."""
    samples = []
    with socket.create_connection(("127.0.0.1", port), harness.TIMEOUT_S) as client, client.makefile("rb") as replies:
        while not done.is_set():
            start = time.monotonic()
            client.sendall(harness.encode(*words))
            resp.parse(replies)
            samples.append((start, 1000 * (time.monotonic() - start)))
            time.sleep(PAUSE_S)
    return samples


def drop_once(binary: Path, keys: int) -> list[float]:
    """The drop's duration in s. Then for reads and for writes: median and p99 in ms, calm and during the drop."""
    with ExitStack() as stack:
        nodes = with_learners(stack, binary, keys)
        pool, done = stack.enter_context(ThreadPoolExecutor(3)), threading.Event()
        stack.callback(done.set)
        clients = [pool.submit(sample, nodes[0].port, [name, KEY], done) for name in ("GET", "INCR")]
        addresses = [f"127.0.0.1:{node.port}" for node in nodes[3:]]
        splitting = pool.submit(nodes[0].ask, "RAFT", "SPLIT", *addresses, "SLOT", "8192", "FORCE")
        harness.until(lambda: splitting.done() or nodes[0].ask("DBSIZE") < keys, "the split")
        splitting.result()
        harness.until(lambda: nodes[0].ask("DBSIZE") < keys, "the drop")
        start = time.monotonic()
        for node in nodes:
            harness.until(partial(has_no_unowned_keys, node), "the end of the drop")
        end = time.monotonic()
        # Defragmentation follows the drop.
        time.sleep(2 * CALM_S)
        done.set()
        figures = [end - start]
        for client in clients:
            for first, last in ((end + CALM_S, end + 2 * CALM_S), (start, end)):
                waits_ms = [wait_ms for at, wait_ms in client.result() if first <= at < last]
                figures += [statistics.median(waits_ms), statistics.quantiles(waits_ms, n=100, method="inclusive")[98]]
        return figures


def has_no_unowned_keys(node: Server) -> bool:
    return node.info("cluster")["cluster_unowned_keys"] == "0"


def drop(options: argparse.Namespace) -> None:
    names = [f"{name} {when} {figure} ms" for name in ("GET", "INCR") for when in ("calm", "drop")
             for figure in ("median", "p99")]
    harness.header("round", "drop s", *names)
    rounds = []
    for number in range(options.rounds):
        rounds.append(drop_once(options.quorate, options.drop_keys))
        harness.row(number + 1, *rounds[-1])
    harness.row("median", *map(statistics.median, zip(*rounds)))  # noqa: B905


def median_latency_ms(node: Server, *words: str) -> float:
    waits, address = [], ("127.0.0.1", node.port)
    with socket.create_connection(address, harness.TIMEOUT_S) as client, client.makefile("rb") as replies:
        for _ in range(50):
            start = time.monotonic()
            client.sendall(harness.encode(*words))
            resp.parse(replies)
            waits.append(1000 * (time.monotonic() - start))
    return statistics.median(waits)


def forward(options: argparse.Namespace) -> None:
    generator = harness.build_generator()
    trip_ms = distance.round_trip_ms(generator, 10)
    harness.header("round trip ms", "command", "at its leader ms", "at another group ms", "added round trips")
    with ExitStack() as stack:
        own, other = partitioned(stack, options.quorate, 2, CPUS, distance.delayed(stack, generator, 10))
        for words in (["SET", KEY, "v"], ["GET", KEY]):
            rounds = [[median_latency_ms(node, *words) for node in (own[0], other[1])] for _ in range(options.rounds)]
            direct, forwarded = (statistics.median(one[at] for one in rounds) for at in range(2))
            harness.row(trip_ms, words[0], direct, forwarded, (forwarded - direct) / trip_ms)


def cpu(options: argparse.Namespace) -> None:
    harness.header("command", "P", "1 group µs", "4 groups µs", "ratio", "range")
    with ExitStack() as stack:
        leaders = [partitioned(stack, options.quorate, count, "0")[0][0] for count in (1, 4)]
        for words, depth in [(one, depth) for one in (["set", KEY, "v"], ["get", KEY]) for depth in (1, 16)]:
            count = 50_000 if depth == 1 else 500_000
            load = [["-r", "100000", "-P", str(depth), "-n", str(count), *words]]
            rounds = [[sum(harness.cpu_us([one], partial(harness.benchmark, one, load))) / count for one in leaders]
                      for _ in range(options.rounds)]
            ratios = sorted(four / one for one, four in rounds)
            medians = (statistics.median(one[at] for one in rounds) for at in range(2))
            harness.row(words[0].upper(), depth, *medians, statistics.median(ratios),
                        f"{ratios[0]:.2f} to {ratios[-1]:.2f}")


def scan_s(client: Path, node: Server, count: int, keys: int) -> float:
    """The time of a full scan by redis-cli, which must find `keys` keys."""
    start, line = time.monotonic(), [str(client), "-p", str(node.port), "--scan", "--count", str(count)]
    found = subprocess.run(line, capture_output=True, check=True, timeout=harness.TIMEOUT_S).stdout.count(b"\n")
    if found != keys:
        raise RuntimeError(f"SCAN found {found} of {keys} keys")
    return time.monotonic() - start


def compare(label: str, rounds: list[list[float]]) -> None:
    """Prints the medians of pairs of a baseline and a measurement, and the median and range of their ratios."""
    ratios = sorted(measured / baseline for baseline, measured in rounds)
    medians = (statistics.median(one[at] for one in rounds) for at in range(2))
    harness.row(label, *medians, statistics.median(ratios), f"{ratios[0]:.2f} to {ratios[-1]:.2f}")


def cpu_us_by_scope(node: Server, words: list[str]) -> list[float]:
    """The CPU per command under `group` and under `cluster`, in an order that cancels a drift."""
    count, totals = 100_000, {"group": 0.0, "cluster": 0.0}
    load = [["-r", "100000", "-P", "16", "-n", str(count), *words]]
    for name in ("group", "cluster", "cluster", "group"):
        node.ask("CONFIG", "SET", "keyspace-scope", name)
        totals[name] += sum(harness.cpu_us([node], partial(harness.benchmark, node, load))) / (2 * count)
    return list(totals.values())


def scope(options: argparse.Namespace) -> None:
    # Debian's redis-cli has no --count.
    client = harness.ROOT / ".cache/servers/redis-8/bin/redis-cli"
    harness.header(f"SCAN of {options.scan_keys} keys", "1 group s", "3 groups s", "ratio", "range")
    with ExitStack() as stack:
        leaders = [partitioned(stack, options.quorate, count, CPUS)[0][0] for count in (1, 3)]
        for node in leaders:
            node.ask("CONFIG", "SET", "keyspace-scope", "cluster")
            harness.pipe(node, (harness.encode("SET", f"key:{at}", "v" * 32) for at in range(options.scan_keys)))
        for count in (10, 100, 1000):
            compare(f"COUNT {count}",
                    [[scan_s(client, node, count, options.scan_keys) for node in leaders]
                     for _ in range(options.rounds)])
    print()
    harness.header("leader's CPU per command", "scope group µs", "scope cluster µs", "ratio", "range")
    with ExitStack() as stack:
        node = partitioned(stack, options.quorate, 3, "0")[0][0]
        for words in (["get", KEY], ["set", KEY, "v"], ["mset", KEY, "v", KEY, "v"]):
            compare(words[0].upper(), [cpu_us_by_scope(node, words) for _ in range(7 * options.rounds)])


def wakeup_ms(worker: Server, producer: Server, keys: list[str]) -> float:
    """The median time from sending a push for the last key until a client that is blocked on all has the element."""
    waits = []
    with ExitStack() as stack:
        blocked, pushing = (stack.enter_context(socket.create_connection(("127.0.0.1", node.port), harness.TIMEOUT_S))
                            for node in (worker, producer))
        popped, pushed = (stack.enter_context(one.makefile("rb")) for one in (blocked, pushing))
        for _ in range(200):
            blocked.sendall(harness.encode("BLPOP", *keys, "0"))
            time.sleep(3 * PAUSE_S)
            start = time.monotonic()
            pushing.sendall(harness.encode("RPUSH", keys[-1], "job"))
            resp.parse(popped)
            waits.append(1000 * (time.monotonic() - start))
            resp.parse(pushed)
    return statistics.median(waits)


def cpu_us_with_listener(options: argparse.Namespace, request: str, words: list[str]) -> list[list[float]]:
    """The CPU per command of two clusters' leaders. In the second, a client of another group has sent `request`."""
    count, leaders = 100_000, []
    with ExitStack() as stack:
        for _ in range(2):
            node, other = (group[0] for group in partitioned(stack, options.quorate, 2, "0"))
            node.ask("CONFIG", "SET", "keyspace-scope", "cluster")
            other.ask("CONFIG", "SET", "notify-keyspace-events", "KA")
            leaders.append(node)
        listener = stack.enter_context(socket.create_connection(("127.0.0.1", other.port), harness.TIMEOUT_S))
        listener.sendall(harness.encode(*request.split()))
        load = [["-r", "100000", "-P", "16", "-n", str(count), *words]]
        return [[sum(harness.cpu_us([one], partial(harness.benchmark, one, load))) / count for one in leaders]
                for _ in range(5 * options.rounds)]


def listeners(options: argparse.Namespace) -> None:
    harness.header("from push to pop", "at a follower ms", "at another group ms", "ratio", "range")
    with ExitStack() as stack:
        own, other = partitioned(stack, options.quorate, 2, CPUS)
        own[0].ask("CONFIG", "SET", "keyspace-scope", "cluster")
        for label, keys in (("one key", ["b"]), ("four keys in two groups", ["a", "c", "d", "b"])):
            compare(label, [[wakeup_ms(own[1], own[0], ["b"]), wakeup_ms(other[1], own[0], keys)]
                            for _ in range(options.rounds)])
    print()
    harness.header("leader's CPU per command", "no listener µs", "one in another group µs", "ratio", "range")
    for label, request, words in (("SET, blocked client", "BLPOP b 0", ["set", KEY, "v"]),
                                  ("RPUSH, blocked client", "BLPOP b 0", ["rpush", KEY, "v"]),
                                  ("SET, tracking client", "CLIENT TRACKING ON", ["set", KEY, "v"]),
                                  ("SET, subscriber", "SUBSCRIBE __keyspace@0__:b", ["set", KEY, "v"])):
        compare(label, cpu_us_with_listener(options, request, words))


def received_bytes() -> dict[tuple[int, int], int]:
    """TCP payload so far, by the ids of the sending and the receiving process."""
    listing = subprocess.run(["ss", "-HOtinp", "dst", "127.0.0.1"], capture_output=True, text=True, check=True).stdout
    sockets = {}
    for line in listing.splitlines():
        owner, received = re.search(r"pid=(\d+)", line), re.search(r"bytes_received:(\d+)", line)
        if owner:
            local, remote = line.split()[3:5]
            sockets[local, remote] = int(owner[1]), int(received[1]) if received else 0
    totals: dict[tuple[int, int], int] = {}
    for (local, remote), (receiver, count) in sockets.items():
        if (remote, local) in sockets:
            pair = sockets[remote, local][0], receiver
            totals[pair] = totals.get(pair, 0) + count
    return totals


def traffic(options: argparse.Namespace) -> None:
    harness.header("groups", "leader, to and from other groups B/s", "leader, within its group B/s", "leader CPU %")
    for count in (1, 2, 4, 8):
        with ExitStack() as stack:
            groups = partitioned(stack, options.quorate, count, CPUS)
            group_of = {node.process.pid: at for at, group in enumerate(groups) for node in group}
            leader = groups[-1][0]
            time.sleep(3)
            before = received_bytes()
            cpu_us = sum(harness.cpu_us([leader], partial(time.sleep, IDLE_S)))
            rates = {False: 0.0, True: 0.0}
            for pair, total in received_bytes().items():
                if leader.process.pid in pair and all(pid in group_of for pid in pair):
                    rates[group_of[pair[0]] == group_of[pair[1]]] += (total - before.get(pair, 0)) / IDLE_S
            harness.row(count, round(rates[False]), round(rates[True]), cpu_us / IDLE_S / 1e4)


def move(options: argparse.Namespace) -> None:
    moves.run(options, lambda stack, size: partitioned(stack, options.quorate, 2, CPUS, size=size))


def order(options: argparse.Namespace) -> None:
    ordering.run(options, lambda stack: partitioned(stack, options.quorate, 3, CPUS), compare)


def large_move(options: argparse.Namespace) -> None:
    large_moves.run(options, lambda stack: partitioned(stack, options.quorate, 2, CPUS, size=1))


def cross_slot(options: argparse.Namespace) -> None:
    transactions.run(options, lambda stack: partitioned(stack, options.quorate, 3, CPUS), compare)


PARTS = {"split": split, "drop": drop, "move": move, "forward": forward, "cpu": cpu, "traffic": traffic,
         "scope": scope, "listeners": listeners, "transactions": cross_slot, "large-move": large_move,
         "order": order}


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS))
    parser.add_argument("--splits", type=int, default=30)
    parser.add_argument("--keys", type=int, default=100_000, help="loaded before each split")
    parser.add_argument("--drop-keys", type=int, default=2_000_000, help="loaded before each drop")
    parser.add_argument("--move-keys", type=int, default=2_000_000, help="in the slots that move")
    parser.add_argument("--scan-keys", type=int, default=1_000_000, help="in the cluster that is scanned")
    parser.add_argument("--move-copies", type=int, nargs="+", default=[1, 3], help="nodes per group")
    parser.add_argument("--move-rate", default="10mb", help="the slot-move-rate of the limited runs")
    parser.add_argument("--large-types", nargs="+", choices=large_moves.TYPES, default=list(large_moves.TYPES))
    options = parser.parse_args(argv)
    for part in options.parts:
        PARTS[part](options)
        print()
    return 0
