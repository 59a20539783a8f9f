"""Open-loop latency at ordinary loads, as a multiple of the best peer's; lower is better.

The peers write an AOF with the matching `appendfsync`. One server runs at a time, on CPU 0, while the others are
stopped. The generator spins on CPU 1, which makes it a busy neighbour if that CPU takes the disk's interrupt.
"""

import os
import signal
import statistics
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from . import harness
from .harness import Server

RATIO_MAX = 1.1
PERCENTILES = ("p50", "p99")


@dataclass
class Cell:
    rate: int
    get_percent: int
    is_synced: bool = False
    keys: int = 100_000
    value_bytes: int = 32
    seconds: int = 2
    # With `sleep`, the generator leaves its CPU idle between requests.
    wait: str = "spin"


CELLS = {
    "GET, 5,000/s": Cell(5000, 100),
    "GET, 40,000/s": Cell(40_000, 100),
    "SET, 5,000/s": Cell(5000, 0),
    "SET, 40,000/s": Cell(40_000, 0),
    "10 % writes, 30,000/s": Cell(30_000, 90, keys=1_000_000, value_bytes=256),
    "50 % writes of 4 kB, 10,000/s": Cell(10_000, 50, value_bytes=4096, seconds=8),
    "synced, 10 % writes, 30,000/s": Cell(30_000, 90, is_synced=True, keys=1_000_000, value_bytes=256),
    "synced SET, 5,000/s, busy neighbour": Cell(5000, 0, is_synced=True),
    "synced SET, 5,000/s, idle": Cell(5000, 0, is_synced=True, wait="sleep"),
}


def start(stack: ExitStack, binary: Path, is_own: bool, cell: Cell) -> Server:
    if is_own:
        return harness.quorate(stack, binary, ["--cores", 1, "--durability", "high" if cell.is_synced else "medium"])
    fsync = "always" if cell.is_synced else "everysec"
    return harness.peer(stack, binary, ["--appendonly", "yes", "--appendfsync", fsync])


def send_signal(server: Server, number: int) -> None:
    """Also to the child that rewrites a peer's AOF."""
    pid = server.process.pid
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(ProcessLookupError):
            os.kill(int(child), number)
    server.process.send_signal(number)


def measure(generator: Path, binaries: list[Path], cell: Cell, rounds: int) -> list[list[float]]:
    """For each server, the median over the rounds of each percentile, in us."""
    data = ["--keys", cell.keys, "--value-bytes", cell.value_bytes]
    load = ["--command", "mixed", "--get-percent", cell.get_percent, "--rate", cell.rate,
            "--seconds", cell.seconds, "--wait", cell.wait]
    with ExitStack() as stack:
        servers = []
        for at, binary in enumerate(binaries):
            server = start(stack, binary, at == 0, cell)
            stack.callback(send_signal, server, signal.SIGKILL)
            harness.generate(generator, ["preload", "--port", server.port, *data])
            time.sleep(4 if cell.keys * cell.value_bytes > 10**7 else 0.2)
            send_signal(server, signal.SIGSTOP)
            servers.append(server)
        runs: list[list[dict[str, float]]] = [[] for _ in servers]
        for _ in range(rounds):
            for at, server in enumerate(servers):
                send_signal(server, signal.SIGCONT)
                report = harness.generate(generator, ["open", "--port", server.port, *data, *load])
                runs[at].append(report["latency_us"])
                send_signal(server, signal.SIGSTOP)
    return [[statistics.median(run[key] for run in own) for key in PERCENTILES] for own in runs]


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    harness.add_peers(parser)
    parser.add_argument("--cells", nargs="+", default=[""], help="parts of the names of cells")
    options = parser.parse_args(argv)
    generator, behind = harness.build_generator(), 0
    names = ["quorate", *map(harness.peer_name, options.peers)]
    harness.header("cell", *(f"{key} × best peer" for key in PERCENTILES), *(f"{name} µs" for name in names))
    for name, cell in CELLS.items():
        if any(part in name for part in options.cells):
            own, *peers = measure(generator, [options.quorate, *options.peers], cell, options.rounds)
            ratios = [figure / min(peer[at] for peer in peers) for at, figure in enumerate(own)]
            harness.row(name, *ratios, *(" / ".join(f"{us:.0f}" for us in server) for server in [own, *peers]))
            behind += max(ratios) > RATIO_MAX
    print(f"\n{behind} cells are above {RATIO_MAX}")
    return 1 if behind else 0
