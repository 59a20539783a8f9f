"""What a request costs in round trips between the nodes, alone and beside other clients.

Proxies delay the peer connections, so that CPU and disk hardly count. Each figure is the median of requests that arrive
at random times: of one client, and of eight. Beside eight readers, another client keeps writing on the same node.
"""

import random
import socket
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

from . import distance, harness, resp
from .distance import CPUS
from .harness import Server

ROUND_TRIP_MS = 40
EXCESS_MAX = 0.25
REQUESTS_PER_ROUND = 5
BUSY_CLIENTS = 8

Pipeline = list[tuple[str, ...]]
REQUESTS: dict[str, Pipeline] = {
    "`GET`": [("GET", "KEY")],
    "`EVAL_RO`": [("EVAL_RO", "return redis.call('GET', KEYS[1])", "1", "KEY")],
    "`SET`": [("SET", "KEY", "v")],
    "`GET`, `SET`, `GET`": [("GET", "KEY"), ("SET", "KEY", "v"), ("GET", "KEY")],
}


@dataclass(frozen=True)
class Setup:
    voters: int
    has_lease: bool

    def limit(self, is_leader: bool, writes: bool) -> int:
        """The fewest round trips that the guarantees allow."""
        if writes:
            return 1 if is_leader or (self.voters == 3 and not self.has_lease) else 2
        return 0 if is_leader and self.has_lease else 1


SETUPS = {"three voters": Setup(3, False), "five voters": Setup(5, False), "`read-lease yes`": Setup(3, True)}


def time_requests(node: Server, pipeline: Pipeline, key: str, count: int) -> list[float]:
    """The milliseconds that each of `count` repetitions takes."""
    request = b"".join(harness.encode(*(key if word == "KEY" else word for word in words)) for words in pipeline)
    times = []
    with socket.create_connection(("127.0.0.1", node.port), harness.TIMEOUT_S) as client, client.makefile("rb") as file:
        for _ in range(count):
            time.sleep(random.uniform(0, ROUND_TRIP_MS / 500))
            started = time.monotonic()
            client.sendall(request)
            for _ in pipeline:
                resp.parse(file)
            times.append(1000 * (time.monotonic() - started))
    return times


def median_ms(node: Server, pipeline: Pipeline, clients: int, count: int, has_writer: bool) -> float:
    is_done = threading.Event()

    def write() -> None:
        while has_writer and not is_done.is_set():
            node.ask("INCR", "other")

    with ThreadPoolExecutor(clients + 1) as pool, ExitStack() as stack:
        stack.callback(is_done.set)
        writer = pool.submit(write)
        runs = [pool.submit(time_requests, node, pipeline, f"key{client}", count) for client in range(clients)]
        median = statistics.median(ms for run in runs for ms in run.result())
    writer.result()
    return median


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--cores", type=int, nargs="+", default=[1, 4])
    options = parser.parse_args(argv)
    generator = harness.build_generator()
    trip_ms, count = distance.round_trip_ms(generator, ROUND_TRIP_MS), REQUESTS_PER_ROUND * options.rounds
    titles = (f"{load}, {cores} core{'s' * (cores > 1)}" for cores in options.cores for load in ("alone", "busy"))
    harness.header("Cluster", "Request", "Limit", *titles)
    above = 0
    for setup_name, setup in SETUPS.items():
        rows: dict[tuple[str, int], list[float]] = {}
        for cores in options.cores:
            with ExitStack() as stack:
                settings = ["--cores", cores, "--spin-us", 0, "--read-lease", "yes" if setup.has_lease else "no"]
                proxy = distance.delayed(stack, generator, ROUND_TRIP_MS)
                nodes = harness.cluster(stack, options.quorate, settings, CPUS, proxy, setup.voters)
                for place, node in (("the leader", nodes[0]), ("a follower", nodes[1])):
                    for name, pipeline in REQUESTS.items():
                        writes = any(words[0] == "SET" for words in pipeline)
                        row = rows.setdefault((f"{name} at {place}", setup.limit(node is nodes[0], writes)), [])
                        row.append(median_ms(node, pipeline, 1, count, False) / trip_ms)
                        row.append(median_ms(node, pipeline, BUSY_CLIENTS, count, not writes) / trip_ms)
        for (name, limit), figures in rows.items():
            harness.row(setup_name, name, limit, *figures)
            above += sum(figure > limit + EXCESS_MAX for figure in figures)
    print(f"\n{above} cells are more than {EXCESS_MAX} above their limit")
    return 1 if above else 0
