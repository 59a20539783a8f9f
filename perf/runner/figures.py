"""The published figures: the benchmarks that measure them, and the Markdown that shows them. Losses are bold."""

import json
import statistics
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .broken_links import ABSENT
from .session import CellResult
from .tables import (
    Row,
    against_peers,
    bold_if,
    cost,
    digits,
    parse,
    render,
    rounded,
    side_by_side,
    speedup,
    titles_of,
    value_of,
)

Outputs = dict[str, str]


@dataclass(frozen=True)
class Benchmark:
    command: str
    # `redis-server` on the PATH is Valkey, for a benchmark that has one peer.
    is_against_valkey: bool = False


RUN = "perf/run --quorate BINARY --seconds 1 --patience 5"
TLS = "perf/tls --quorate BINARY --rounds 3 --requests 50000 --no-record"
SERVERS = "--quorate BINARY --servers quorate,redis,valkey"

BENCHMARKS = {
    "one-node": Benchmark(f"{RUN} --cells get-server-bound,set-server-bound,benchmark"),
    "epoll": Benchmark(f"{RUN} --pairs 3 --quorate-args='--io-backend epoll' "
                       "--cells get-server-bound,set-server-bound,P=1,P=16"),
    "workloads": Benchmark("perf/workloads BINARY"),
    "sweep": Benchmark("perf/workloads BINARY --sweep"),
    "latency": Benchmark("perf/latency BINARY"),
    "curve": Benchmark("perf/curve BINARY"),
    "stalls": Benchmark("perf/stalls BINARY --rounds 1"),
    "dataset": Benchmark("perf/dataset BINARY --parts latency restart --rounds 3"),
    "cores": Benchmark("perf/cores BINARY --unpipelined"),
    "cores-one-client": Benchmark("perf/cores BINARY --cells"),
    "three-nodes": Benchmark(f"{RUN} --pairs 3 --cells cluster-set,cluster-get,P=1,P=16"),
    "distance": Benchmark("perf/distance BINARY"),
    "round-trips": Benchmark("perf/round-trips BINARY"),
    "replicated": Benchmark("perf/replicated BINARY"),
    "replicated-optimized": Benchmark("perf/replicated OPTIMIZED"),
    "workloads-optimized": Benchmark("perf/workloads OPTIMIZED --rounds 7 --cells 'SET one' BRPOP limiter"),
    "failover": Benchmark("perf/failover BINARY --rounds 15"),
    "broken-links": Benchmark("perf/failover BINARY --broken-links --rounds 5"),
    "queues": Benchmark("perf/queues BINARY --rounds 5"),
    "groups": Benchmark("perf/groups BINARY --parts split forward traffic --splits 10"),
    "memory": Benchmark(f"perf/memory {SERVERS} --strings 1000000 --collections 300000 --rest 3 --no-record"),
    "sizes": Benchmark("perf/sizes BINARY"),
    "limit": Benchmark("perf/limit BINARY --rounds 1"),
    "hits": Benchmark(f"perf/hits {SERVERS} --requests 1500000"),
    "hits-large": Benchmark(f"perf/hits {SERVERS} --keys 3000000 --held 600000"),
    "tls-redis": Benchmark(TLS),
    "tls-valkey": Benchmark(TLS, is_against_valkey=True),
    "scripts": Benchmark("perf/script-work BINARY"),
    "migration": Benchmark("perf/migration BINARY --rounds 3"),
    "archive": Benchmark("perf/archive BINARY --rounds 7"),
    "applications": Benchmark(f"{RUN} --pairs 3 --cells application"),
    "checkpoint": Benchmark("perf/checkpoint --quorate BINARY --idle 0 --rounds 1"),
    "snapshot": Benchmark("perf/snapshot --quorate BINARY --no-record"),
    "drop": Benchmark("perf/groups BINARY --parts drop --rounds 1"),
    "move": Benchmark("perf/groups BINARY --parts move --rounds 3"),
    "scope": Benchmark("perf/groups BINARY --parts scope --rounds 3"),
    "listeners": Benchmark("perf/groups BINARY --parts listeners --rounds 3"),
    "transactions": Benchmark("perf/groups BINARY --parts transactions --rounds 3"),
    "large-move": Benchmark("perf/groups BINARY --parts large-move --rounds 1"),
    "order": Benchmark("perf/groups BINARY --parts order --rounds 3"),
    "types": Benchmark("perf/module-types BINARY --rounds 9"),
    "http": Benchmark("perf/http BINARY --rounds 5"),
    "embedded": Benchmark("cargo bench --bench embedded"),
}

PEERS = ["Redis 8.8", "Valkey 9.1"]
DEPTHS = (1, 16, 64)


def shown(text: str, *names: str) -> str:
    """`text`, followed by the commands that measured it."""
    commands = dict.fromkeys(BENCHMARKS[name].command for name in names)
    return "\n".join([text, "", "```", *commands, "```"])


def setup(commit: str, peers: list[str], machine: dict[str, Any]) -> str:
    return (f"All figures are of commit `{commit}`, built with `cargo build --release` unless noted, "
            f"against {' and '.join(peers)}, on one host: {machine['cpu']}; {machine['hypervisor']}; "
            f"{machine['memory']} of memory.")


def cells(record: str) -> dict[str, Any]:
    """The cells of a record of `perf/run`, by name."""
    found = json.loads(record)["cells"]
    if failures := [(cell["cell"], cell["failures"]) for cell in found if cell["failures"]]:
        raise ValueError(f"runs have failed: {failures}")
    return {cell["cell"]: CellResult(None, cell["runs"]) for cell in found}


def rate(cell: CellResult) -> str:
    """quorate's rate as a multiple of the better peer's."""
    return speedup(min(statistics.median(cell.ratios("quorate", peer)) for peer in ("redis", "valkey")))


def rates(record: str, workloads: dict[str, str], depths: tuple[int, ...]) -> str:
    """The rate of each workload at each pipeline depth, as a multiple of the better peer's."""
    found = cells(record)
    return render(["", *(f"P={depth}" for depth in depths)],
                  ([title, *(rate(found[f"{name},P={depth}"]) for depth in depths)]
                   for name, title in workloads.items()))


SERVER_BOUND = {"get-server-bound": "`GET`, server-bound load", "set-server-bound": "`SET`, server-bound load"}


def one_node(outputs: Outputs) -> str:
    workloads = {**SERVER_BOUND, "get-benchmark": "`GET`, `redis-benchmark`",
                 "set-benchmark": "`SET`, `redis-benchmark`", "set-high-benchmark": "synced `SET`, `redis-benchmark`"}
    found = cells(outputs["one-node"])
    reads, writes = (found[f"{name},P=16"].median("quorate", "rps") / 1e6 for name in SERVER_BOUND)
    scale = f"The server-bound rates at P=16 are {reads:.1f} million `GET` and {writes:.1f} million `SET` a second."
    return shown(f"{rates(outputs['one-node'], workloads, DEPTHS)}\n\n{scale}", "one-node")


def epoll(outputs: Outputs) -> str:
    return shown(rates(outputs["epoll"], SERVER_BOUND, (1, 16)), "epoll")


def applications(outputs: Outputs) -> str:
    found = cells(outputs["applications"])
    rows = ([title, rate(found[f"application-{title.lower()},P=1"])] for title in ("BullMQ", "Celery"))
    return shown(render(["Library", "Ratio"], rows), "applications")


def first_table(outputs: Outputs, name: str) -> list[Row]:
    return parse(outputs[name])[0]


def find(rows: list[Row], start: str) -> Row:
    """The row whose first cell begins with `start`."""
    return next(row for row in rows if next(iter(row.values())).startswith(start))


def workloads(name: str, columns: int) -> Callable[[Outputs], str]:
    def write(outputs: Outputs) -> str:
        rows = [[row["cell"], speedup(float(row["× best peer"]))] for row in first_table(outputs, name)]
        return shown(side_by_side(["Cell", "Ratio"], rows, columns), name)

    return write


def sweep(outputs: Outputs) -> str:
    ratios = sorted((float(row["× best peer"]), row["cell"]) for row in first_table(outputs, "sweep"))
    losses = [[f"`{cell}`", speedup(ratio)] for ratio, cell in ratios if value_of(digits(ratio)) < 1]
    median = statistics.median(ratio for ratio, _ in ratios)
    summary = f"The median of the {len(ratios)} cells is {digits(median)}, and {len(losses)} are below 1."
    return shown(f"{summary}\n\n{side_by_side(['Command', 'Ratio'], losses, 2)}" if losses else summary, "sweep")


def latency(outputs: Outputs) -> str:
    rows = ([row["cell"], *(cost(float(row[f"{key} × best peer"])) for key in ("p50", "p99")),
             " / ".join(map(rounded, row["quorate µs"].split(" / ")))]
            for row in first_table(outputs, "latency"))
    return shown(render(["Load", "p50", "p99", "quorate's p50 / p99, µs"], rows), "latency")


def curve(_: Outputs) -> str:
    return shown("![Open-loop p50 and p99 against the request rate](latency.svg)", "curve")


def stalls(outputs: Outputs) -> str:
    rows = ([title, *against_peers([*map(rounded, figures)])]
            for title, *figures in map(dict.values, first_table(outputs, "stalls")))
    return shown(render(["Meanwhile", "quorate", *PEERS], rows), "stalls")


def large_dataset(outputs: Outputs) -> str:
    latencies, restarts = parse(outputs["dataset"])
    rows = [[f"{key}, {state}, ms", *against_peers([digits(float(row[f"{key} ms"])) for row in latencies
                                                    if next(iter(row.values())) == state])]
            for state in ("calm", "during a checkpoint") for key in ("p50", "p99", "p99.9")]
    seconds = [digits(float(find(restarts, name)["seconds"])) for name in ["quorate, 1 core", *PEERS]]
    return shown(render(["", "quorate", *PEERS], [*rows, ["restart, s", *against_peers(seconds)]]), "dataset")


def checkpoint(outputs: Outputs) -> str:
    full, incremental = first_table(outputs, "checkpoint")[:2]
    rows = ([title, digits(float(row["s"])), digits(float(row["MB written"].replace(",", "")))]
            for title, row in (("full", full), ("after 1 % of the keys changed", incremental)))
    return shown(render(["Checkpoint", "Seconds", "MB written"], rows), "checkpoint")


def cores(outputs: Outputs) -> str:
    by_request: dict[str, list[Row]] = {}
    for row in first_table(outputs, "cores"):
        by_request.setdefault(row["per request"], []).append(row)
    titles = ["Request", "1 executor, µs", "4: all threads, ×", "16: all threads, ×", "16: busiest thread, ×",
              "Wake-ups", "Messages between cores"]
    rows = ([request, *map(rounded, (one["µs"], four["× baseline"], many["× baseline"], many["× baseline #2"])),
             many["wake-ups"], many["messages"]] for request, (one, four, many) in by_request.items())
    return shown(render(titles, rows), "cores")


# A title, a cell of `perf/run`, its lane for quorate, and its lane for etcd.
CLUSTER_LANES = [
    ("`SET`, one client", "cluster-set-c1,P=1", "quorate-3", "etcd-3"),
    ("`SET`, one client, through a follower", "cluster-set-c1,P=1", "quorate-3 at a follower", ""),
    ("`SET`, P=1", "cluster-set,P=1", "quorate-3", "etcd-3"),
    ("`SET`, P=1, under a client as light as theirs", "cluster-set,P=1", "quorate-3, light load", "etcd-3"),
    ("`SET`, P=1, through a follower", "cluster-set,P=1", "quorate-3 at a follower", ""),
    ("`SET`, P=16", "cluster-set,P=16", "quorate-3", "etcd-3, 800 calls"),
    ("`GET`, P=1", "cluster-get,P=1", "quorate-3", "etcd-3"),
    ("`GET`, P=1, through a follower", "cluster-get,P=1", "quorate-3 at a follower", "etcd-3 at a follower"),
    ("`GET`, P=16", "cluster-get,P=16", "quorate-3", ""),
]


def three_nodes_table(outputs: Outputs, lanes: list[tuple[str, str, str, str]]) -> str:
    found, rows = cells(outputs["three-nodes"]), []
    for title, name, lane, etcd in lanes:
        cell = found[name]
        ratios = (cell.ratios(lane, peer) for peer in (etcd, "redis-wait" if etcd else ""))
        rows.append([title, digits(cell.median(lane, "rps")), digits(cell.median(lane, "latency_us/p50") / 1000),
                     *(speedup(statistics.median(one)) if one else "" for one in ratios)])
    etcd = json.loads(outputs["three-nodes"])["facts"]["version of etcd"].split()[-1]
    return render(["Workload", "Requests/s", "p50, ms", f"× etcd {etcd}", f"× {PEERS[0]} with `WAIT`"], rows)


def three_nodes(outputs: Outputs) -> str:
    return shown(three_nodes_table(outputs, CLUSTER_LANES), "three-nodes")


def distance(outputs: Outputs) -> str:
    rows = ([rounded(row[title]) for title in ("round trip ms", "load", "p50 ms", "× ideal")]
            for row in first_table(outputs, "distance"))
    return shown(render(["Round trip, ms", "Load", "p50, ms", "× ideal"], rows), "distance")


def broken_links(outputs: Outputs) -> str:
    rows = first_table(outputs, "broken-links")
    for row in rows:
        if row["etcd, ms"] != ABSENT:
            own, etcd = (int(row[f"{name}, ms"].replace(",", "").rstrip("+")) for name in ("quorate", "etcd"))
            row["quorate, ms"] = bold_if(own > etcd, rounded(row["quorate, ms"]))
    return shown(rounded_table(rows), "broken-links")


def snapshot(outputs: Outputs) -> str:
    # A round has no ratio if the transfer was shorter than one window of the load.
    ratios = [float(row["p99, ratio"]) for row in first_table(outputs, "snapshot") if row["p99, ratio"]]
    return shown(f"Meanwhile, the leader's p99 is {statistics.median(ratios):.1f} times the calm one in the median of "
                 f"{len(ratios)} rounds, which range from {min(ratios):.1f} to {max(ratios):.1f}.", "snapshot")


def drop(outputs: Outputs) -> str:
    row = find(first_table(outputs, "drop"), "median")
    read, write = (float(row[f"{name} drop p99 ms"]) / float(row[f"{name} calm p99 ms"]) for name in ("GET", "INCR"))
    return shown(f"Two million keys take {float(row['drop s']):.0f} s. Meanwhile, the p99 at the old leader is "
                 f"{read:.1f} times the calm one for `GET`, and {write:.1f} times for `INCR`.", "drop")


def rounded_table(rows: list[Row], significant: int = 2) -> str:
    return render(titles_of(rows[0]), ([rounded(cell, significant) for cell in row.values()] for row in rows))


def all_tables(name: str, significant: int = 2) -> Callable[[Outputs], str]:
    """For a benchmark whose tables need only rounding."""
    def write(outputs: Outputs) -> str:
        return shown("\n\n".join(rounded_table(rows, significant) for rows in parse(outputs[name])), name)

    return write


def sizes(outputs: Outputs) -> str:
    rows = ([kind.replace("zset", "sorted set"), *(bold_if(float(ratio) > 1, ratio) for ratio in ratios)]
            for kind, *ratios in map(dict.values, parse(outputs["sizes"])[1]))
    return shown(render(["Type", "lowest", "geometric mean", "highest"], rows), "sizes")


def memory(outputs: Outputs) -> str:
    rows = ([title, *against_peers(figures)] for title, *figures in map(dict.values, first_table(outputs, "memory")))
    return shown(render(["Bytes per key", "quorate", *PEERS], rows), "memory")


def hits(outputs: Outputs) -> str:
    rows = []
    for name, held in (("hits-large", "600,000"), ("hits", "60,000")):
        for policy, *found in map(dict.values, first_table(outputs, name)):
            own, *peers = (float(cell.split()[0]) for cell in found)
            rows.append([held, f"`{policy}`", bold_if(own < max(peers), f"{own} %"), *(f"{peer} %" for peer in peers)])
    return shown(render(["Room for keys", "Policy", "quorate", *PEERS], rows), "hits-large", "hits")


def tls(outputs: Outputs) -> str:
    runs = [first_table(outputs, name) for name in ("tls-redis", "tls-valkey")]
    rows = [[row[""], cost(max(float(run[at]["ratio"].split()[0]) for run in runs))] for at, row in enumerate(runs[0])]
    return shown(render([row[0] for row in rows], [[row[1] for row in rows]]), "tls-redis", "tls-valkey")


def scripts(outputs: Outputs) -> str:
    rows = [[*row.values()] for row in first_table(outputs, "scripts")]
    by_allowance = sorted(rows, key=lambda row: float(row[1]))
    picked = {"the lowest allowance": by_allowance[0], "the median": by_allowance[len(rows) // 2],
              "the highest allowance": by_allowance[-1], "the longest run": max(rows, key=lambda row: float(row[2]))}
    titles = [f"Of {len(rows)} workloads", f"Seconds of {PEERS[0]} that the limit allows",
              "Seconds until quorate stops it"]
    return shown(render(titles, ([f"{why} ({name})", *(digits(float(figure)) for figure in seconds)]
                                 for why, (name, *seconds) in picked.items())), "scripts")


def migration(outputs: Outputs) -> str:
    rows = ([*map(rounded, row.values())][:3] for row in first_table(outputs, "migration"))
    return shown(render(["1 million keys", "Seconds", "Peak RSS, MB"], rows), "migration")


def headline(outputs: Outputs) -> str:
    table = three_nodes_table(outputs, [lane for lane in CLUSTER_LANES if lane[2] == "quorate-3" and lane[3]])
    found = cells(outputs["one-node"])
    reads, writes, synced = (" to ".join(rate(found[f"{name}-benchmark,P={depth}"]) for depth in (1, 64))
                             for name in ("get", "set", "set-high"))
    _, own, *peers = find(first_table(outputs, "memory"), "string of 32").values()
    return (f"{table}\n\nFrom P=1 to P=64, one node on one core has {reads} times the `GET` rate of the better of "
            f"{' and '.join(PEERS)}; for `SET`, {writes} without fsync and {synced} with it. A 32-byte string takes "
            f"{own} bytes, against {min(peers, key=value_of)}.")


# By the name in `<!-- figures: NAME -->`.
BLOCKS: dict[str, Callable[[Outputs], str]] = {
    "one-node": one_node, "epoll": epoll, "sweep": sweep, "latency": latency, "curve": curve,
    "stalls": stalls, "dataset": large_dataset, "cores": cores, "three-nodes": three_nodes, "distance": distance,
    "failover": all_tables("failover"), "queues": all_tables("queues"), "groups": all_tables("groups"),
    "memory": memory, "hits": hits, "tls": tls, "scripts": scripts, "migration": migration,
    "applications": applications, "checkpoint": checkpoint, "snapshot": snapshot, "drop": drop,
    "move": all_tables("move"), "scope": all_tables("scope"), "listeners": all_tables("listeners"),
    "transactions": all_tables("transactions"), "order": all_tables("order"), "large-move": all_tables("large-move"),
    "types": all_tables("types"), "archive": all_tables("archive"), "broken-links": broken_links, "headline": headline,
    "cores-one-client": all_tables("cores-one-client"), "limit": all_tables("limit", 3),
    "round-trips": all_tables("round-trips", 3), "replicated": all_tables("replicated"),
    "replicated-optimized": all_tables("replicated-optimized"),
    "workloads": workloads("workloads", 3), "workloads-optimized": workloads("workloads-optimized", 1), "sizes": sizes,
    "http": all_tables("http"), "embedded": all_tables("embedded"),
}
