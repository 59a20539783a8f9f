"""What the archive costs a cluster of three, and a restore's time and memory against a node's restart."""

import os
import statistics
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from . import harness

CPUS = "0,1"
# Pipeline depth and value size. The values are random letters.
LOADS = [(1, 32), (16, 32), (1, 1024)]
SLICES = 4
ONE_NODE = ["--durability", "low", "--checkpoint-log-size", "1024gb"]


def write(generator: Path, server: harness.Server, pipeline: int, value_bytes: int, seconds: float) -> float:
    words = ["closed", "--port", server.port, "--command", "set", "--pipeline", pipeline, "--value-bytes", value_bytes,
             "--warm-up", 0.1, "--seconds", seconds, "--wait", "sleep"]
    return float(harness.generate(generator, words, CPUS)["rps"])


def await_archived(server: harness.Server) -> None:
    index = int(server.info("raft")["raft_applied_index"])
    harness.until(lambda: int(server.info("persistence")["archive_last_index"]) >= index, "the archive")


def cost(binary: Path, generator: Path, load: tuple[int, int]) -> tuple[float, float, float]:
    """The rate without the archive, the ratio with it, and its thread's share of the nodes' CPU time."""
    with ExitStack() as stack:
        # A short interval, so that each slice of the load pays for its own segments.
        archive = ["--archive-dir", harness.directory(stack), "--archive-every", 1]
        clusters = [harness.cluster(stack, binary, ["--cores", 1, *more], CPUS) for more in ([], archive)]
        rates = [0.0, 0.0]
        for side in [0, 1, 1, 0] * (SLICES // 2):
            rates[side] += write(generator, clusters[side][0], *load, 1) / SLICES
            await_archived(clusters[1][0])
        threads = [item for node in clusters[1] for item in node.thread_ns().items()]
        archive_ns = sum(ns for thread, ns in threads if (thread / "comm").read_text() == "archive\n")
        return rates[0], rates[1] / rates[0], 100 * archive_ns / sum(ns for _, ns in threads)


def restore(binary: Path, archive: str, cores: int) -> tuple[float, float]:
    """Seconds, and peak resident MB."""
    with ExitStack() as stack:
        line = [binary, "restore", archive, "--dir", harness.directory(stack), "--until", "latest", "--cores", cores]
        started = time.monotonic()
        process = stack.enter_context(harness.running(line, CPUS))
        _, status, usage = os.wait4(process.pid, 0)
        if status != 0:
            raise subprocess.CalledProcessError(status, process.args)
        return time.monotonic() - started, usage.ru_maxrss * 1024 / 1e6


def restart(binary: Path, folder: str, options: Sequence[object]) -> float:
    with ExitStack() as stack:
        started = time.monotonic()
        harness.quorate(stack, binary, options, CPUS, folder)
        return time.monotonic() - started


def compare(binary: Path, title: str, folder: str, archive: str, rounds: int) -> None:
    for cores in (1, 2):
        runs = [(restart(binary, folder, [*ONE_NODE, "--cores", cores]), *restore(binary, archive, cores))
                for _ in range(rounds)]
        restart_s, restore_s, peak_mb = (statistics.median(run[at] for run in runs) for at in range(3))
        harness.row(title, cores, restart_s, restore_s, restart_s / restore_s, round(peak_mb))


def replay(binary: Path, generator: Path, pipeline: int, rounds: int) -> None:
    """Grows one log in two steps, and replays it after each."""
    with ExitStack() as stack:
        folder, archive, writes = harness.directory(stack), harness.directory(stack), 0
        for seconds in (4, 16):
            with ExitStack() as running:
                server = harness.quorate(running, binary, [*ONE_NODE, "--archive-dir", archive], CPUS, folder)
                writes += int(write(generator, server, pipeline, 32, seconds) * seconds)
                server.process.terminate()
                server.process.wait(harness.TIMEOUT_S)
            compare(binary, f"a log of {writes / 1e6:.1f} million `SET`, P={pipeline}", folder, archive, rounds)


def load_base(binary: Path) -> None:
    with ExitStack() as stack:
        folder, archive = harness.directory(stack), harness.directory(stack)
        with ExitStack() as running:
            server = harness.quorate(running, binary, ONE_NODE, CPUS, folder)
            harness.benchmark(server, ["-t set -n 3000000 -r 2000000000 -P 64 -d 32".split()])
            server.ask("SAVE")
        with ExitStack() as running:
            server = harness.quorate(running, binary, ["--archive-dir", archive], CPUS, folder)
            harness.until(lambda: server.info("persistence")["archive_last_base_time"] != "0", "the base")
        compare(binary, "a checkpoint of 3 million keys", folder, archive, 1)


def main(arguments: Sequence[str]) -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--parts", nargs="+", choices=["cost", "replay"], default=["cost", "replay"])
    options, generator = parser.parse_args(arguments), harness.build_generator()
    if "cost" in options.parts:
        harness.header("`SET`", "writes/s without", "× with the archive", "range", "archive thread, % of CPU")
        for load in LOADS:
            runs = [cost(options.quorate, generator, load) for _ in range(options.rounds)]
            rate, ratio, share = (statistics.median(run[at] for run in runs) for at in range(3))
            ratios = [run[1] for run in runs]
            harness.row(f"{load[1]} bytes, P={load[0]}", f"{round(rate, -2):,.0f}", ratio,
                        f"{min(ratios):.2f} to {max(ratios):.2f}", f"{share:.1f}")
        print()
    if "replay" in options.parts:
        harness.header("from", "cores", "restart s", "restore s", "× as fast", "restore's peak MB")
        for pipeline in (1, 16):
            replay(options.quorate, generator, pipeline, min(options.rounds, 3))
        load_base(options.quorate)
    return 0
