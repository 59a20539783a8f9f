"""quorate beside Redis and Valkey with many keys: idle resident memory, open-loop latency, and restart time."""

import os
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from . import harness
from .harness import Server

IDLE_S = 5
OWN = ["--cores", "1", "--durability", "medium"]
LOGGED = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]


def hashes(count: int) -> Iterator[bytes]:
    fields = [word for field in range(10) for word in (f"field{field}", f"value-{field:04}")]
    return (harness.encode("HSET", f"key:{at:012}", *fields) for at in range(count))


def memory(quorate: Path, peers: dict[str, Path]) -> None:
    harness.header("10-field hashes", "server", "empty MB", f"MB after {IDLE_S} s idle", "growth MB")
    for count in (100_000, 1_000_000):
        for name in ("quorate", *peers):
            with ExitStack() as stack:
                is_own = name == "quorate"
                server = harness.quorate(stack, quorate, OWN) if is_own else harness.peer(stack, peers[name], LOGGED)
                empty = server.resident_mb()
                harness.pipe(server, hashes(count))
                time.sleep(IDLE_S)
                resident = server.resident_mb()
                harness.row(count, name, empty, resident, resident - empty)


def await_saved(server: Server) -> None:
    harness.until(lambda: server.info("persistence")["rdb_bgsave_in_progress"] == "0", "a checkpoint")


def await_calm(servers: list[Server]) -> None:
    """Until checkpoints, defragmentation and writeback after a load are over."""
    os.sync()
    harness.until(lambda: sum(harness.cpu_us(servers, lambda: time.sleep(1))) < 50_000, "idle servers")


def latency(servers: dict[str, Server], generator: Path, keys: int, rate: int, rounds: int) -> None:
    harness.header(f"{rate}/s, half of them SET", "server", "p50 ms", "p99 ms", "p99.9 ms")
    for is_saving in (False, True):
        runs: dict[str, list[dict[str, float]]] = {name: [] for name in servers}
        for _ in range(rounds):
            for name, server in servers.items():
                await_calm(list(servers.values()))
                load = ["open", "--port", server.port, "--keys", keys, "--command", "mixed", "--get-percent", 50]
                if is_saving:
                    # Enough changes that quorate's checkpoint, which may be incremental, outlasts the run.
                    harness.generate(generator, ["preload", "--port", server.port, "--keys", keys // 5])
                    await_saved(server)
                    server.ask("BGSAVE")
                report = harness.generate(generator, [*load, "--rate", rate, "--seconds", 3])
                runs[name].append(report["latency_us"])
                await_saved(server)
        for name, found in runs.items():
            figures = (statistics.median(one[key] for one in found) / 1000 for key in ("p50", "p99", "p99.9"))
            harness.row("during a checkpoint" if is_saving else "calm", name, *figures)


def restart(quorate: Path, peers: dict[str, Path], folders: dict[str, str], keys: int, rounds: int) -> None:
    def own(cores: int, stack: ExitStack) -> Server:
        return harness.quorate(stack, quorate, ["--cores", cores, "--durability", "medium"], "0,1", folders["quorate"])

    def peer(name: str, stack: ExitStack) -> Server:
        # It loads its RDB file, which is faster than its log.
        return harness.peer(stack, peers[name], [], "0,1", folders[name])

    starts: dict[str, Callable[[ExitStack], Server]] = {
        "quorate, 2 cores": partial(own, 2),
        "quorate, 1 core": partial(own, 1),
        **{name: partial(peer, name) for name in peers},
    }
    seconds: dict[str, list[float]] = {name: [] for name in starts}
    for _ in range(rounds):
        for name, start in starts.items():
            with ExitStack() as stack:
                began = time.monotonic()
                found = start(stack).ask("DBSIZE")
                seconds[name].append(time.monotonic() - began)
                if found != keys:
                    raise RuntimeError(f"{name} came back with {found} of {keys} keys")
    harness.header("restart on two CPUs", "seconds")
    for name, runs in seconds.items():
        harness.row(name, statistics.median(runs))


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    harness.add_peers(parser)
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--rate", type=int, default=30_000, help="requests a second in the open loop")
    parts = ["memory", "latency", "restart"]
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    options = parser.parse_args(argv)
    peers = {harness.peer_name(path): path for path in options.peers}
    if "memory" in options.parts:
        memory(options.quorate, peers)
    if options.parts == ["memory"]:
        return 0
    generator = harness.build_generator()
    with ExitStack() as outer:
        folders = {name: harness.directory(outer) for name in ("quorate", *peers)}

        with ExitStack() as stack:
            servers = {"quorate": harness.quorate(stack, options.quorate, OWN, "0", folders["quorate"]),
                       **{name: harness.peer(stack, path, LOGGED, "0", folders[name]) for name, path in peers.items()}}
            for server in servers.values():
                harness.generate(generator, ["preload", "--port", server.port, "--keys", options.keys])
            if "latency" in options.parts:
                latency(servers, generator, options.keys, options.rate, options.rounds)
            for server in servers.values() if "restart" in options.parts else []:
                await_saved(server)
                server.ask("SAVE")
        if "restart" in options.parts:
            restart(options.quorate, peers, folders, options.keys, options.rounds)
    return 0
