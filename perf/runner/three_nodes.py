"""A temporary cluster of three nodes with one core each."""

import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from subprocess import DEVNULL, Popen

from . import machine, resp

TIMEOUT_S = 30


def write(port: int) -> None:
    """Retries one write until it is acknowledged."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(OSError, resp.Refused):
            resp.ask(port, "SET", "key", "value")
            return
        time.sleep(0.005)
    raise TimeoutError(f"port {port} acknowledged no write in {TIMEOUT_S} s")


def leader_port(ports: list[int]) -> int:
    """Waits for a leader that has all nodes as voters."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        for port in ports:
            info = resp.info(port, "raft")
            if info["raft_role"] == "leader" and len(info["raft_voters"].split(",")) == len(ports):
                return port
        time.sleep(0.05)
    raise TimeoutError(f"no leader in {TIMEOUT_S} s")


def start(binary: Path, stack: ExitStack, options: Sequence[str] = ()) -> dict[int, "Popen[bytes]"]:
    """Returns the nodes by port, once each accepts writes. They are killed when `stack` closes."""
    ports = machine.free_ports(6)
    peer_ports = {ports[at]: ports[at + 3] for at in range(3)}
    peers = ",".join(f"127.0.0.1:{port}@{peer}" for port, peer in peer_ports.items())
    home = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-perf-"))
    nodes = {}
    for port, peer in peer_ports.items():
        line = [str(binary), "--port", str(port), "--peer-port", str(peer), "--cores", "1"]
        line += ["--dir", f"{home}/{port}", "--cluster-peers", peers, "--expect", "3", *options]
        nodes[port] = stack.enter_context(Popen(line, stdout=DEVNULL, stderr=DEVNULL))
        stack.callback(nodes[port].kill)
    for port in nodes:
        write(port)
    return nodes
