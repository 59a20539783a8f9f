"""What the benchmarks other than perf/run share: servers, loads and CPU time."""

import argparse
import json
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import machine, resp

ROOT = Path(__file__).resolve().parents[2]
PEERS = [ROOT / ".cache/servers" / name / "bin/redis-server" for name in ("redis-8", "valkey-9")]
RANDOM = "__rand_int__"
TIMEOUT_S = 300


@dataclass
class Server:
    port: int
    process: "subprocess.Popen[bytes]"

    def ask(self, *words: str) -> Any:
        return resp.ask(self.port, *words, timeout_s=TIMEOUT_S)

    def info(self, section: str) -> dict[str, str]:
        return dict(resp.info(self.port, section))

    def thread_ns(self) -> dict[Path, int]:
        """CPU time of each thread."""
        return self._threads("schedstat", lambda text: int(text.split()[0]))

    def wakeups(self) -> int:
        marker = "\nvoluntary_ctxt_switches:"
        return sum(self._threads("status", lambda text: int(text.split(marker)[1].split()[0])).values())

    def resident_mb(self) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmRSS:")[1].split()[0]) * 1024 / 1e6

    def _threads(self, name: str, parse: Callable[[str], int]) -> dict[Path, int]:
        found = {}
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            try:
                found[thread] = parse((thread / name).read_text())
            except (FileNotFoundError, ProcessLookupError):
                continue  # The thread has ended.
        return found


def parser(description: str) -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(description=description)
    made.add_argument("quorate", type=Path, help="the binary to measure")
    made.add_argument("--rounds", type=int, default=3, help="alternating rounds; medians are reported")
    return made


def add_peers(made: argparse.ArgumentParser) -> None:
    made.add_argument("--peers", type=Path, nargs="+", default=PEERS,
                      help="Redis and Valkey binaries; by default those of scripts/install")


def peer_name(binary: Path) -> str:
    """Such as `Valkey 9.1.0`."""
    version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout
    return f"{version.split()[0]} {version.split('v=')[1].split()[0]}"


def ports(count: int) -> list[int]:
    return list(machine.free_ports(count))


def until(is_done: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            if is_done():
                return
        except (OSError, resp.Refused):
            pass  # Not listening yet, or loading.
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.02)


@contextmanager
def running(line: Sequence[object], cpus: str, output: int = subprocess.DEVNULL) -> Iterator["subprocess.Popen[bytes]"]:
    words = ["taskset", "-c", cpus, *map(str, line)]
    errors = None if output == subprocess.PIPE else subprocess.DEVNULL
    with subprocess.Popen(words, stdout=output, stderr=errors) as process:
        try:
            yield process
        finally:
            process.kill()


def directory(stack: ExitStack) -> str:
    return stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-perf-"))


def launch(stack: ExitStack, binary: Path, port: int, options: Sequence[object], cpus: str, folder: str = "") -> Server:
    line = [binary, "--bind", "127.0.0.1", "--port", port, "--dir", folder or directory(stack), *options]
    return Server(port, stack.enter_context(running(line, cpus)))


def await_ready(server: Server) -> Server:
    def is_ready() -> bool:
        if server.process.poll() is not None:
            raise RuntimeError(f"a server exited: {server.process.args!r}")
        return isinstance(server.ask("DBSIZE"), int)

    until(is_ready, "a server")
    return server


def quorate(stack: ExitStack, binary: Path, options: Sequence[object], cpus: str = "0", folder: str = "") -> Server:
    port, peer_port = ports(2)
    return await_ready(launch(stack, binary, port, ["--peer-port", peer_port, *options], cpus, folder))


def peer(stack: ExitStack, binary: Path, options: Sequence[object], cpus: str = "0", folder: str = "") -> Server:
    return await_ready(launch(stack, binary, ports(1)[0], ["--save", "", *options], cpus, folder))


def cluster(stack: ExitStack, binary: Path, options: Sequence[object], cpus: str,
            reached_at: Callable[[int], int] = lambda port: port, size: int = 3) -> list[Server]:
    """The voters of a new cluster, the leader first. Peers connect to `reached_at(peer port)`."""
    free = ports(2 * size)
    members = [f"127.0.0.1:{free[at]}@{reached_at(free[size + at])}" for at in range(size)]
    nodes = []
    for at, member in enumerate(members):
        among = ["--peer-port", free[size + at], "--announce-address", member, "--cluster-peers", ",".join(members)]
        nodes.append(launch(stack, binary, free[at], [*among, "--expect", size, *options], cpus))
    for node in nodes:
        await_ready(node)
    until(lambda: nodes[0].info("raft")["raft_voters"].count(",") == size - 1, "all voters")
    return sorted(nodes, key=lambda node: node.info("raft")["raft_role"] != "leader")


def benchmark(server: Server, loads: Sequence[Sequence[str]], cpus: str = "1") -> None:
    """Runs one redis-benchmark for each of `loads`, all at once. An error reply fails it."""
    with ExitStack() as stack:
        line = ["redis-benchmark", "-p", server.port, "-q"]
        for process in [stack.enter_context(running([*line, *load], cpus)) for load in loads]:
            if process.wait(TIMEOUT_S) != 0:
                raise RuntimeError(f"redis-benchmark failed: {process.args!r}")


def cpu_us(servers: Sequence[Server], load: Callable[[], None]) -> list[float]:
    """The CPU time that each thread of the servers spends during `load`."""
    before = [server.thread_ns() for server in servers]
    load()
    return [(ns - before[at].get(thread, 0)) / 1000
            for at, server in enumerate(servers) for thread, ns in server.thread_ns().items()]


def build_generator() -> Path:
    manifest = ROOT / "perf/Cargo.toml"
    subprocess.run(["cargo", "build", "--quiet", "--release", "--manifest-path", manifest], check=True)
    return ROOT / "perf/target/release/quorate-perf"


def generate(generator: Path, words: Sequence[object], cpus: str = "1") -> Any:
    """The report of one run of quorate-perf."""
    with running([generator, *words], cpus, subprocess.PIPE) as process:
        output, _ = process.communicate(timeout=TIMEOUT_S)
    if process.returncode != 0:
        raise RuntimeError(f"quorate-perf failed: {words}")
    return json.loads(output)


def encode(*words: str) -> bytes:
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()


def pipe(server: Server, requests: Iterator[bytes]) -> None:
    """Sends requests through `redis-cli --pipe`."""
    with tempfile.TemporaryFile() as file:
        file.writelines(requests)
        file.seek(0)
        line = ["taskset", "-c", "1", "redis-cli", "-p", str(server.port), "--pipe"]
        subprocess.run(line, stdin=file, stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT_S)


def row(*cells: object) -> None:
    texts = (f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in cells)
    print(f"| {' | '.join(texts)} |", flush=True)


def header(*cells: object) -> None:
    row(*cells)
    row(*["---"] * len(cells))
