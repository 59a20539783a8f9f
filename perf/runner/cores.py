"""CPU per request as executors are added: of all threads, and of the busiest one.

By default all executors share CPU 0 and the load has CPU 1. That is a model: the total shows work that is repeated
per shard, and the busiest thread bounds the rate that real cores could reach. --real gives each executor a CPU.
A second table has one client without a pipeline, on up to 128 cores.
"""

import argparse
import os
import random
import selectors
import socket
import statistics
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from . import harness, unpipelined
from .harness import RANDOM, Server

KEY = f"key:{RANDOM}"
KEYS = 100_000
PIPELINE = 16
CONFINED = ["eval", "return redis.call('incr',KEYS[1])", "1", f"c:{RANDOM}"]
UNDECLARED = ["eval", "return redis.call('incr',ARGV[1])", "0", f"c:{RANDOM}"]

# Requests, and the commands that run side by side; none for the transaction.
CELLS: dict[str, tuple[int, list[list[str]]]] = {
    "SET": (400_000, [["set", KEY, "v"]]),
    "GET": (400_000, [["get", KEY]]),
    "MGET 10": (150_000, [["mget", *[KEY] * 10]]),
    "MSET 10": (100_000, [["mset", *[KEY, "v"] * 10]]),
    "DEL 2": (200_000, [["del", f"a:{RANDOM}", f"b:{RANDOM}"]]),
    "MULTI 3": (100_000, []),
    "EVAL": (150_000, [CONFINED]),
    "EVAL and SET": (100_000, [CONFINED, ["set", KEY, "v"]]),
    "EVAL undeclared": (100_000, [UNDECLARED]),
    "SMOVE": (100_000, [["smove", f"a:{RANDOM}", f"b:{RANDOM}", "m"]]),
}


@dataclass
class Sample:
    total_us: float
    busiest_us: float
    wakeups: float
    messages: float
    rate: float


def median(runs: list[Sample]) -> Sample:
    return Sample(*(statistics.median(vars(one)[name] for one in runs) for name in vars(runs[0])))


def transactions(port: int, count: int, connections: int) -> None:
    """Pipelines of MULTI, three SETs of random keys, EXEC."""
    def one() -> bytes:
        sets = [harness.encode("SET", f"key:{random.randrange(KEYS):012}", "v") for _ in range(3)]
        return b"".join([harness.encode("MULTI"), *sets, harness.encode("EXEC")])

    batches = [b"".join(one() for _ in range(PIPELINE)) for _ in range(512)]
    expected = (b"+OK\r\n" + b"+QUEUED\r\n" * 3 + b"*3\r\n" + b"+OK\r\n" * 3) * PIPELINE
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for _ in range(connections):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            connection.sendall(random.choice(batches))
            selector.register(connection, selectors.EVENT_READ, (connection, bytearray()))
        left = count // PIPELINE - connections
        while selector.get_map():
            for key, _ in selector.select():
                connection, received = key.data
                received += connection.recv(len(expected)) or b"closed"
                if not expected.startswith(received):
                    raise RuntimeError(f"unexpected reply: {received[-100:]!r}")
                if len(received) < len(expected):
                    continue
                received.clear()
                left -= 1
                if left >= 0:
                    connection.sendall(random.choice(batches))
                else:
                    selector.unregister(connection)


def counts(nodes: list[Server]) -> tuple[int, int]:
    """Wake-ups of threads, and messages between cores, so far."""
    messages = sum(int(node.info("stats").get("total_core_messages", 0)) for node in nodes)
    return sum(node.wakeups() for node in nodes), messages


def measure(nodes: list[Server], cell: str, connections: int, cpus: list[int]) -> Sample:
    count, commands = CELLS[cell]
    # Long enough that connecting does not count.
    count = max(count, connections * PIPELINE * 50)
    options = ["-r", KEYS, "-P", PIPELINE, "-n", count, "-c", connections]
    options += ["--threads", len(cpus)] if len(cpus) > 1 else []
    loads = [[*map(str, options), *command] for command in commands]
    load = partial(harness.benchmark, nodes[0], loads, ",".join(map(str, cpus)))
    if not commands:
        load = partial(transactions, nodes[0].port, count, connections)
    requests = count * max(len(commands), 1)
    before, began = counts(nodes), time.monotonic()
    threads = harness.cpu_us(nodes, load)
    seconds, after = time.monotonic() - began, counts(nodes)
    wakeups, messages = (after[0] - before[0]) / requests, (after[1] - before[1]) / requests
    return Sample(sum(threads) / requests, max(threads) / requests, wakeups, messages, requests / seconds)


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--executors", type=int, nargs="+", default=[1, 4, 16], help="the first is the baseline")
    parser.add_argument("--cells", nargs="*", choices=list(CELLS), default=list(CELLS), metavar="CELL")
    parser.add_argument("--unpipelined", nargs="*", choices=list(unpipelined.CELLS), default=list(unpipelined.CELLS),
                        metavar="CELL", help="the cells of the second table")
    parser.add_argument("--cores", type=int, nargs="+", default=[4, 32, 128], help="for the second table")
    parser.add_argument("--cluster", action="store_true", help="three nodes at the default levels; load on the leader")
    parser.add_argument("--connections", type=int, default=50, help="for each executor")
    parser.add_argument("--real", action="store_true", help="one CPU for each executor, the others for the load")
    options = parser.parse_args(argv)
    server_cpus = max(options.executors) * (3 if options.cluster else 1) if options.real else 1
    load_cpus = [cpu for cpu in sorted(os.sched_getaffinity(0)) if cpu >= server_cpus][:None if options.real else 1]
    if not load_cpus:
        parser.error(f"needs more than {server_cpus} CPUs")
    os.sched_setaffinity(0, load_cpus)
    if options.cells:
        run_pipelined(options, load_cpus)
    if options.unpipelined:
        unpipelined.run(options.quorate, options.unpipelined, options.cores, options.rounds)
    return 0


def run_pipelined(options: argparse.Namespace, load_cpus: list[int]) -> None:
    with ExitStack() as stack:
        setups = {}
        for executors in options.executors:
            cpus = f"0-{executors * (3 if options.cluster else 1) - 1}" if options.real else "0"
            settings = ["--cores", executors, *([] if options.real else ["--spin-us", 0])]
            if options.cluster:
                setups[executors] = harness.cluster(stack, options.quorate, settings, cpus)
            else:
                setups[executors] = [harness.quorate(stack, options.quorate, [*settings, "--durability", "low"], cpus)]
            preload = f"-r {KEYS} -n {4 * KEYS} -P 64 set {KEY} v".split()
            harness.benchmark(setups[executors][0], [preload], str(load_cpus[0]))
        harness.header("per request", "executors", "µs", "× baseline", "busiest thread µs", "× baseline",
                       "wake-ups", "messages", "requests/s")
        for cell in options.cells:
            samples: dict[int, list[Sample]] = {executors: [] for executors in setups}
            for _ in range(options.rounds):
                for executors, nodes in setups.items():
                    samples[executors].append(measure(nodes, cell, options.connections * executors, load_cpus))
            medians = {executors: median(runs) for executors, runs in samples.items()}
            base = medians[options.executors[0]]
            for executors, one in medians.items():
                harness.row(cell, executors, one.total_us, one.total_us / base.total_us, one.busiest_us,
                            one.busiest_us / base.busiest_us, f"{one.wakeups:.3f}", one.messages, round(one.rate))
