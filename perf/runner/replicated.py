"""CPU per request on all of three nodes, as a multiple of the better peer's primary with two asynchronous replicas.

All servers share CPU 0, and the load has CPU 1. Every log is synced once a second. The peers promise less, since they
acknowledge a write before a replica has it. A second table compares the leader's leased reads with a single node's.
"""

import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from . import harness
from .harness import Server

KEYS = 100_000
OPEN_LOOP_SECONDS = 2
LEASED_READ_TARGET = 1.2


@dataclass(frozen=True)
class OpenLoop:
    rate: int
    get_percent: int

    def run(self, generator: Path, server: Server) -> int:
        """Returns the number of requests."""
        load = ["--command", "mixed", "--get-percent", self.get_percent, "--rate", self.rate, "--warm-up", 0]
        harness.generate(generator, ["open", "--port", server.port, *load, "--seconds", OPEN_LOOP_SECONDS])
        return self.rate * OPEN_LOOP_SECONDS


@dataclass(frozen=True)
class ClosedLoop:
    command: str
    requests: int
    depth: int = 1
    value_bytes: int = 32
    keys: int = KEYS

    def run(self, _generator: Path, server: Server) -> int:
        words = ["-t", self.command, "-n", self.requests, "-P", self.depth, "-d", self.value_bytes, "-r", self.keys]
        harness.benchmark(server, [[*map(str, words)]])
        return self.requests


# Each load with its target.
CELLS: dict[str, tuple["OpenLoop | ClosedLoop", float]] = {
    "`GET`, 2,000/s": (OpenLoop(2000, 100), 2.5),
    "`SET`, 1,000/s": (OpenLoop(1000, 0), 2.0),
    "10 % writes, 5,000/s": (OpenLoop(5000, 90), 2.0),
    "`GET`, 50 clients": (ClosedLoop("get", 60_000), 1.0),
    "`SET`, 50 clients": (ClosedLoop("set", 50_000), 1.2),
    "`GET`, P=16": (ClosedLoop("get", 600_000, depth=16), 1.0),
    "`SET`, P=16": (ClosedLoop("set", 200_000, depth=16), 1.0),
    "`SET` of 16 kB": (ClosedLoop("set", 5000, value_bytes=16_384, keys=1000), 1.0),
}


def primary_with_replicas(stack: ExitStack, binary: Path) -> list[Server]:
    settings = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", 0, "--repl-diskless-sync-delay", 0]
    primary = harness.peer(stack, binary, settings)
    replicas = [harness.peer(stack, binary, [*settings, "--replicaof", "127.0.0.1", primary.port]) for _ in range(2)]
    harness.until(lambda: primary.ask("INFO", "replication").count("state=online") == 2, "two replicas")
    return [primary, *replicas]


def preload(generator: Path, servers: Sequence[Server]) -> None:
    for server in servers:
        harness.generate(generator, ["preload", "--port", server.port, "--keys", KEYS])
        ClosedLoop("set", 3 * KEYS, depth=64).run(generator, server)
    time.sleep(2)


def cpu_per_request(generator: Path, systems: Sequence[Sequence[Server]], load: "OpenLoop | ClosedLoop",
                    rounds: int) -> list[float]:
    """For each system, whose first server takes the load, the median in microseconds."""
    def measure(servers: Sequence[Server]) -> float:
        requests = []

        def run() -> None:
            requests.append(load.run(generator, servers[0]))
            time.sleep(0.2)  # The replicas catch up.

        return sum(harness.cpu_us(servers, run)) / requests[0]

    runs = [[measure(servers) for servers in systems] for _ in range(rounds)]
    return [statistics.median(run[at] for run in runs) for at in range(len(systems))]


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    harness.add_peers(parser)
    parser.add_argument("--cores", type=int, nargs="+", default=[1, 4])
    parser.add_argument("--cells", nargs="+", default=[""], help="parts of the names of cells")
    options = parser.parse_args(argv)
    cells = {name: cell for name, cell in CELLS.items() if any(part in name for part in options.cells)}
    generator, above = harness.build_generator(), 0
    titles = [f"{cores} core{'s' * (cores > 1)}" for cores in options.cores]
    settings = [["--cores", cores, "--durability", "medium"] for cores in options.cores]
    with ExitStack() as stack:
        systems = [harness.cluster(stack, options.quorate, one, "0") for one in settings]
        systems += [primary_with_replicas(stack, peer) for peer in options.peers]
        preload(generator, [servers[0] for servers in systems])
        harness.header("Load", "Better peer, µs", *(f"×, {title}" for title in titles), "Target")
        for name, (load, target) in cells.items():
            figures = cpu_per_request(generator, systems, load, options.rounds)
            best = min(figures[len(settings):])
            ratios = [us / best for us in figures[:len(settings)]]
            harness.row(name, best, *ratios, target)
            above += sum(ratio > target for ratio in ratios)
    print()
    with ExitStack() as stack:
        singles = [harness.quorate(stack, options.quorate, one) for one in settings]
        leaders = [harness.cluster(stack, options.quorate, [*one, "--read-lease", "yes"], "0")[0] for one in settings]
        preload(generator, singles + leaders)
        harness.header("Leased read", *(f"× single node, {title}" for title in titles), "Target")
        for name, (load, _) in cells.items():
            if "GET" in name:
                figures = cpu_per_request(generator, [[one] for one in singles + leaders], load, options.rounds)
                ratios = [figures[len(singles) + at] / figures[at] for at in range(len(singles))]
                harness.row(name, *ratios, LEASED_READ_TARGET)
                above += sum(ratio > LEASED_READ_TARGET for ratio in ratios)
    print(f"\n{above} cells are above their target")
    return 1 if above else 0
