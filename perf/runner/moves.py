"""Moves the slots of two million keys between two groups, or two Valkey shards, while clients write to those keys.

The copy lasts from the command to the handover. The pause is the longest wait of a client of the moved slots at the
handover. Other clients use a slot that stays in the source; their p99 during the copy is compared with the calm one.
"""

import argparse
import binascii
import gc
import itertools
import multiprocessing
import os
import random
import socket
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from multiprocessing.synchronize import Event
from pathlib import Path

from . import harness, resp
from .distance import CPUS
from .harness import Server

LAST_MOVED_SLOT = 7999
# Slots 3300 and 8106.
MOVED_KEY, STAYING_KEY = "{b}:probe", "{user1}:probe"
VALUE = "v" * 32
MEMORY_FOLDER = "/dev/shm"
CALM_S = 4
# The margin around the moment at which a poll sees the handover.
HANDOVER_S = 0.15
PROBE_INTERVAL_S = 0.002
# 5,000 writes a second.
LOAD_PIPELINE, LOAD_INTERVAL_S = 25, 0.005

Samples = list[tuple[float, float]]


@dataclass
class Subject:
    """The source's leader, and how to move its slots."""

    source: Server
    start_move: Callable[[], object]
    has_moved: Callable[[], bool]
    is_verified: Callable[[], bool]


def moved_keys(count: int) -> list[str]:
    names = (f"key:{number}" for number in itertools.count())
    moved = (name for name in names if binascii.crc_hqx(name.encode(), 0) % 16384 <= LAST_MOVED_SLOT)
    return list(itertools.islice(moved, count))


def quorate_subject(groups: list[list[Server]]) -> Subject:
    source = groups[0][0]
    return Subject(source, lambda: source.ask("RAFT", "MOVE", "0", str(LAST_MOVED_SLOT), "TO", "8192"),
                   lambda: not source.info("cluster")["cluster_group_slots"].startswith("0-"),
                   lambda: bool({"dropping", "done"} & set(source.ask("RAFT", "MOVE", "STATUS")[0])))


def valkey_subject(stack: ExitStack, binary: Path, copies: int) -> Subject:
    bus_ports = harness.ports(2 * copies)
    options = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", 0, "--cluster-port"]
    nodes = [harness.launch(stack, binary, harness.ports(1)[0], ["--save", "", *options, port], CPUS)
             for port in bus_ports]
    for node, bus_port in zip(nodes, bus_ports):  # noqa: B905
        harness.await_ready(node)
        nodes[0].ask("CLUSTER", "MEET", "127.0.0.1", str(node.port), str(bus_port))
    source, target = nodes[:2]
    source.ask("CLUSTER", "ADDSLOTSRANGE", "0", "8191")
    target.ask("CLUSTER", "ADDSLOTSRANGE", "8192", "16383")
    ids = [node.ask("CLUSTER", "MYID") for node in (source, target)]
    harness.until(lambda: all("cluster_state:ok" in node.ask("CLUSTER", "INFO") for node in nodes), "Valkey's cluster")
    for at, node in enumerate(nodes[2:]):
        node.ask("CLUSTER", "REPLICATE", ids[at % 2])
    harness.until(lambda: all(node.info("replication")["master_link_status"] == "up" for node in nodes[2:]), "replicas")

    def has_moved() -> bool:
        job = source.ask("CLUSTER", "GETSLOTMIGRATIONS")[0]
        if "failed" in job:
            raise RuntimeError(f"Valkey's migration failed: {job}")
        return "success" in job

    move = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", str(LAST_MOVED_SLOT), "NODE", ids[1]]
    return Subject(source, lambda: source.ask(*move), has_moved, has_moved)


def run_client(port: int, pipelines: list[list[bytes]], interval_s: float, done: Event) -> Samples:
    """Sends the pipelines in turn, and follows MOVED. Returns the start and the latency in ms of each."""
    # A collection would walk the millions of keys that this process has inherited.
    gc.disable()
    samples: Samples = []
    turns, start = itertools.cycle(pipelines), None
    while not done.is_set():
        with socket.create_connection(("127.0.0.1", port), harness.TIMEOUT_S) as client, client.makefile("rb") as file:
            try:
                while not done.is_set():
                    requests, start = next(turns), start or time.monotonic()
                    client.sendall(b"".join(requests))
                    for _ in requests:
                        resp.parse(file)
                    samples.append((start, 1000 * (time.monotonic() - start)))
                    time.sleep(max(0.0, start + interval_s - time.monotonic()))
                    start = None
            except resp.Refused as error:
                if not str(error).startswith("MOVED"):
                    raise
                port = int(str(error).rpartition(":")[2])
    return samples


def start_client(stack: ExitStack, port: int, pipelines: list[list[bytes]], interval_s: float,
                 done: Event) -> Callable[[], Samples]:
    """Runs a client in a process of its own. Returns a function that waits for its samples."""
    receiver, sender = multiprocessing.Pipe(duplex=False)
    process = multiprocessing.get_context("fork").Process(
        target=lambda: sender.send(run_client(port, pipelines, interval_s, done)))
    process.start()
    sender.close()
    stack.callback(process.join)
    stack.callback(process.kill)
    return receiver.recv


def p99_ms(samples: Samples, first: float, last: float) -> float:
    return statistics.quantiles([ms for at, ms in samples if first <= at < last], n=100, method="inclusive")[98]


def measure(stack: ExitStack, subject: Subject, keys: list[str]) -> list[float]:
    """The figures of `COLUMNS`."""
    source, done = subject.source, multiprocessing.get_context("fork").Event()
    harness.pipe(source, (harness.encode("SET", key, VALUE) for key in keys))
    # Let replicas catch up, and a checkpoint end.
    time.sleep(2 * CALM_S)
    load = [[harness.encode("SET", key, VALUE) for key in random.sample(keys, LOAD_PIPELINE)] for _ in range(4000)]
    probes = [("INCR", MOVED_KEY), ("GET", STAYING_KEY), ("INCR", STAYING_KEY)]
    clients = [start_client(stack, source.port, [[harness.encode(*words)]], PROBE_INTERVAL_S, done) for words in probes]
    clients.append(start_client(stack, source.port, load, LOAD_INTERVAL_S, done))
    time.sleep(1 + CALM_S)
    resident_mb, start = [source.resident_mb()], time.monotonic()

    def await_step(is_reached: Callable[[], bool]) -> float:
        def poll() -> bool:
            resident_mb.append(source.resident_mb())
            return is_reached()

        harness.until(poll, "the move")
        return time.monotonic()

    subject.start_move()
    moved = await_step(subject.has_moved)
    time.sleep(0.5)
    await_step(subject.is_verified)
    done.set()
    moving, reading, writing, _ = (client() for client in clients)
    pause_ms = max(ms for at, ms in moving if moved - HANDOVER_S < at + ms / 1000 and at < moved + HANDOVER_S)
    p99s = [p99_ms(one, *window) for one in (reading, writing) for window in ((start - CALM_S, start), (start, moved))]
    return [moved - start, pause_ms, *p99s, max(resident_mb) - resident_mb[0]]


COLUMNS = ["copy s", "pause ms", "GET p99 ms: calm", "in the copy", "INCR p99 ms: calm", "during the copy",
           "added MB at the source"]


def run(options: argparse.Namespace, start_groups: Callable[[ExitStack, int], list[list[Server]]]) -> None:
    """`start_groups` starts two groups with the given number of nodes each."""
    keys, valkey = moved_keys(options.move_keys), harness.PEERS[1]

    def limited(stack: ExitStack, copies: int) -> Subject:
        groups = start_groups(stack, copies)
        groups[0][0].ask("CONFIG", "SET", "slot-move-rate", options.move_rate)
        return quorate_subject(groups)

    def isolated(stack: ExitStack, copies: int) -> Subject:
        """As if the groups had their own CPUs and disks."""
        previous, tempfile.tempdir = tempfile.tempdir, MEMORY_FOLDER
        try:
            groups = start_groups(stack, copies)
        finally:
            tempfile.tempdir = previous
        for node in groups[1]:
            for thread in Path(f"/proc/{node.process.pid}/task").iterdir():
                os.sched_setscheduler(int(thread.name), os.SCHED_IDLE, os.sched_param(0))
        return quorate_subject(groups)

    subjects: dict[str, Callable[[ExitStack, int], Subject]] = {
        "quorate": lambda stack, copies: quorate_subject(start_groups(stack, copies)),
        harness.peer_name(valkey): lambda stack, copies: valkey_subject(stack, valkey, copies),
        f"quorate, slot-move-rate {options.move_rate}": limited,
        "quorate, isolated": isolated,
    }
    harness.header("nodes per group", "server", *COLUMNS)
    for copies in options.move_copies:
        rounds: dict[str, list[list[float]]] = {name: [] for name in subjects}
        for _, (name, start) in itertools.product(range(options.rounds), subjects.items()):
            with ExitStack() as stack:
                rounds[name].append(measure(stack, start(stack, copies), keys))
        for name, figures in rounds.items():
            harness.row(copies, name, *map(statistics.median, zip(*figures)))  # noqa: B905
