"""A write's latency at the leader and at a follower of three nodes whose links are delayed, beside etcd.

Proxies delay the peer connections; clients connect directly. The ideal latency is one round trip through such a
proxy and one fsync, both measured here.
"""

import os
import shutil
import socket
import statistics
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from . import harness, machine

CPUS = ",".join(map(str, sorted(os.sched_getaffinity(0))))
CLIENTS = 50


def delayed(stack: ExitStack, generator: Path, round_trip_ms: float) -> Callable[[int], int]:
    """A function that starts a proxy for a port, and returns the proxy's port."""
    def proxy(target: int) -> int:
        with socket.create_server(("127.0.0.1", 0)) as reserved:
            port: int = reserved.getsockname()[1]
        line = [generator, "delay", "--port", port, "--to", target, "--delay-us", round(round_trip_ms * 500)]
        stack.enter_context(harness.running(line, CPUS))
        return port

    return proxy


def round_trip_ms(generator: Path, wanted_ms: float) -> float:
    with ExitStack() as stack:
        port = harness.ports(1)[0]
        stack.enter_context(harness.running([generator, "bare", "--port", port], CPUS))
        port = delayed(stack, generator, wanted_ms)(port)
        time.sleep(0.3)
        words = ["closed", "--port", port, "--connections", 1, "--command", "set", "--seconds", 0.5, "--wait", "sleep"]
        return float(harness.generate(generator, words, CPUS)["latency_us"]["p50"]) / 1000


def start_etcd(stack: ExitStack, etcd: Path, proxy: Callable[[int], int]) -> int:
    """Returns the leader's client port."""
    free = harness.ports(6)
    urls = [f"http://127.0.0.1:{port}" for port in [*free, *map(proxy, free[3:])]]
    members = ",".join(f"n{at}={urls[6 + at]}" for at in range(3))
    for at in range(3):
        stack.enter_context(harness.running([
            etcd, "--name", f"n{at}", "--data-dir", harness.directory(stack), "--initial-cluster", members,
            "--listen-client-urls", urls[at], "--advertise-client-urls", urls[at],
            "--listen-peer-urls", urls[3 + at], "--initial-advertise-peer-urls", urls[6 + at]], CPUS))

    def leaders() -> list[int]:
        line = [str(etcd.with_name("etcdctl")), "--endpoints", ",".join(urls[:3]), "endpoint", "status"]
        lines = subprocess.run(line, capture_output=True, text=True, check=False).stdout.splitlines()
        return [port for port in free[:3] for line in lines if f":{port}," in line and ", true, false," in line]

    harness.until(lambda: bool(leaders()), "etcd's leader")
    return leaders()[0]


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    parser.add_argument("--round-trip-ms", type=float, nargs="+", default=[1, 10])
    parser.add_argument("--rate", type=int, default=3000, help="writes a second in the open loop")
    parser.add_argument("--etcd", type=Path, default=shutil.which("etcd"), help="with etcdctl beside it")
    options = parser.parse_args(argv)
    if options.etcd is None:
        parser.error("etcd is not on the PATH: name it with --etcd")
    generator = harness.build_generator()
    harness.header("round trip ms", "fsync ms", "load", "p50 ms", "× ideal", "p99 ms")
    for wanted_ms in options.round_trip_ms:
        with ExitStack() as stack:
            trip_ms = round_trip_ms(generator, wanted_ms)
            sync_ms = machine.sync_us(Path(harness.directory(stack))) / 1000
            proxy = delayed(stack, generator, wanted_ms)
            nodes = harness.cluster(stack, options.quorate, ["--cores", 1, "--spin-us", 0], CPUS, proxy)
            own, follower = (["--port", node.port, "--command", "set", "--wait", "sleep"] for node in nodes[:2])
            open_loop = ["--connections", 4 * CLIENTS, "--rate", options.rate]
            etcd = ["etcd", "--port", start_etcd(stack, options.etcd, proxy), "--connections", 1]
            loads: dict[str, list[object]] = {
                "quorate, one client": ["closed", *own, "--connections", 1],
                f"quorate, {CLIENTS} clients": ["closed", *own, "--connections", CLIENTS],
                f"quorate, {options.rate}/s": ["open", *own, *open_loop],
                f"quorate, {options.rate}/s through a follower": ["open", *follower, *open_loop],
                "etcd, one client": [*etcd, "--calls", 1],
                f"etcd, {CLIENTS} clients": [*etcd, "--calls", CLIENTS],
            }
            rounds = [{name: harness.generate(generator, [*words, "--seconds", 1.5], CPUS)["latency_us"]
                       for name, words in loads.items()} for _ in range(options.rounds)]
            for name in loads:
                p50, p99 = (statistics.median(one[name][key] for one in rounds) / 1000 for key in ("p50", "p99"))
                harness.row(trip_ms, sync_ms, name, p50, p50 / (trip_ms + sync_ms), p99)
    return 0
