"""The published figures: the benchmarks that measure them, and the Markdown that shows them. Losses are bold."""

import json
import statistics
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .session import CellResult
from .tables import Row, cost, parse, render, side_by_side, speedup

Outputs = dict[str, str]


@dataclass(frozen=True)
class Benchmark:
    command: str


RUN = "perf/run --quorate BINARY --seconds 1 --patience 5"

BENCHMARKS = {
    "one-node": Benchmark(f"{RUN} --cells get-server-bound,set-server-bound,benchmark"),
    "workloads": Benchmark("perf/workloads BINARY"),
    "sweep": Benchmark("perf/workloads BINARY --sweep"),
    "latency": Benchmark("perf/latency BINARY"),
    "curve": Benchmark("perf/curve BINARY"),
}

PEERS = ["Redis 8.8", "Valkey 9.1"]
DEPTHS = (1, 16, 64)


def shown(text: str, *names: str) -> str:
    """`text`, followed by the commands that measured it."""
    commands = dict.fromkeys(BENCHMARKS[name].command for name in names)
    return "\n".join([text, "", "```", *commands, "```"])


def setup(commit: str, peers: list[str], machine: dict[str, Any]) -> str:
    return (f"The sections One node, Workloads and Latency are of `cargo build --release` at `{commit}`, against "
            f"{' and '.join(peers)}, on one host: {machine['cpu']}; {machine['hypervisor']}; "
            f"{machine['memory']} of memory.")


def cells(record: str) -> dict[str, Any]:
    """The cells of a record of `perf/run`, by name."""
    found = json.loads(record)["cells"]
    if failures := [(cell["cell"], cell["failures"]) for cell in found if cell["failures"]]:
        raise ValueError(f"runs have failed: {failures}")
    return {cell["cell"]: CellResult(None, cell["runs"]) for cell in found}


def rates(record: str, workloads: dict[str, str], depths: tuple[int, ...]) -> str:
    """The rate of each workload at each pipeline depth, as a multiple of the better peer's."""
    found = cells(record)

    def ratio(cell: Any) -> str:
        return speedup(min(statistics.median(cell.ratios("quorate", peer)) for peer in ("redis", "valkey")))

    return render(["", *(f"P={depth}" for depth in depths)],
                  ([title, *(ratio(found[f"{name},P={depth}"]) for depth in depths)]
                   for name, title in workloads.items()))


SERVER_BOUND = {"get-server-bound": "`GET`, server-bound load", "set-server-bound": "`SET`, server-bound load"}


def one_node(outputs: Outputs) -> str:
    workloads = {**SERVER_BOUND, "get-benchmark": "`GET`, `redis-benchmark`",
                 "set-benchmark": "`SET`, `redis-benchmark`", "set-high-benchmark": "synced `SET`, `redis-benchmark`"}
    found = cells(outputs["one-node"])
    reads, writes = (found[f"{name},P=16"].median("quorate", "rps") / 1e6 for name in SERVER_BOUND)
    scale = f"The server-bound rates at P=16 are {reads:.1f} million `GET` and {writes:.1f} million `SET` a second."
    return shown(f"{rates(outputs['one-node'], workloads, DEPTHS)}\n\n{scale}", "one-node")


def first_table(outputs: Outputs, name: str) -> list[Row]:
    return parse(outputs[name])[0]


def find(rows: list[Row], start: str) -> Row:
    """The row whose first cell begins with `start`."""
    return next(row for row in rows if next(iter(row.values())).startswith(start))


def workloads(outputs: Outputs) -> str:
    rows = [[row["cell"], speedup(float(row["× best peer"]))] for row in first_table(outputs, "workloads")]
    return shown(side_by_side(["Cell", "Ratio"], rows, 3), "workloads")


def sweep(outputs: Outputs) -> str:
    ratios = sorted((float(row["× best peer"]), row["cell"]) for row in first_table(outputs, "sweep"))
    losses = [[f"`{cell}`", speedup(ratio)] for ratio, cell in ratios if ratio < 1]
    median = statistics.median(ratio for ratio, _ in ratios)
    summary = f"The median of the {len(ratios)} cells is {median:.2f}, and {len(losses)} are below 1."
    return shown(f"{summary}\n\n{side_by_side(['Command', 'Ratio'], losses, 2)}" if losses else summary, "sweep")


def latency(outputs: Outputs) -> str:
    rows = ([row["cell"], *(cost(float(row[f"{key} × best peer"])) for key in ("p50", "p99")), row["quorate µs"]]
            for row in first_table(outputs, "latency"))
    return shown(render(["Load", "p50", "p99", "quorate's p50 / p99, µs"], rows), "latency")


def curve(_: Outputs) -> str:
    return shown("![Open-loop p50 and p99 against the request rate](latency.svg)", "curve")


def headline(outputs: Outputs) -> str:
    titles = {"get-benchmark": "`GET`", "set-benchmark": "`SET` at `durability low`, against no persistence",
              "set-high-benchmark": "`SET` at `durability high`, against `appendfsync always`"}
    table = rates(outputs["one-node"], titles, DEPTHS)
    single = 1 / float(find(first_table(outputs, "workloads"), "SET one client")["× best peer"])
    median = find(first_table(outputs, "latency"), "SET, 5,000/s")["p50 × best peer"]
    return (f"{table}\n\nWithout fsync, a single client's `SET` takes {single:.1f} times the better peer's CPU, "
            f"and the median `SET` at 5,000 a second {float(median):.1f} times as long.")


# By the name in `<!-- figures: NAME -->`.
BLOCKS: dict[str, Callable[[Outputs], str]] = {
    "one-node": one_node, "workloads": workloads, "sweep": sweep, "latency": latency, "curve": curve,
    "headline": headline,
}
