"""A private network whose switch can drop packets between hosts, each of which is a network namespace.

The calling thread moves into the switch's namespace, which has no uplink. Its own traffic ends at the switch and is
not forwarded, so no fault touches it. No namespace has a name, and every process in one dies with the caller.
"""

import ctypes
import os
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

TOOLS = ("ip", "nft", "nsenter", "setpriv", "unshare")
CLONE_NEWNET = 0x40000000
SUBNET = "192.0.2"
DIES_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")


@dataclass(frozen=True)
class Host:
    address: str
    # The process that keeps the namespace alive.
    pid: int

    def command(self, *words: object) -> list[str]:
        return ["nsenter", "--target", str(self.pid), "--net", *DIES_WITH_PARENT, *map(str, words)]


def feed(line: Sequence[str], *lines: str) -> None:
    subprocess.run(line, input="".join(f"{one}\n" for one in lines), text=True, check=True)


def create(stack: ExitStack, count: int) -> list[Host]:
    """Leaves the current network for a new one with `count` hosts, which last until `stack` closes."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    # A bridge without an address of its own takes that of a port, and changes it as ports are added.
    feed(["ip", "-batch", "-"], "link add switch address 02:00:00:00:00:01 up type bridge",
         f"address add {SUBNET}.254/24 dev switch")
    feed(["nft", "-f", "-"], "add table bridge faults",
         "add chain bridge faults links { type filter hook forward priority 0; }")
    return [add_host(stack, number) for number in range(1, count + 1)]


def add_host(stack: ExitStack, number: int) -> Host:
    line = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
    keeper = stack.enter_context(subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    if not (keeper.stdout and keeper.stdout.readline()):
        raise OSError("cannot create a host's network namespace")
    host = Host(f"{SUBNET}.{number}", keeper.pid)
    feed(["ip", "-batch", "-"], f"link add host{number} master switch up type veth peer name eth0 netns {host.pid}")
    feed(host.command("ip", "-batch", "-"), "link set lo up", "link set eth0 up",
         f"address add {host.address}/24 dev eth0")
    return host


def run(stack: ExitStack, host: Host, words: Sequence[object], log: Path) -> "subprocess.Popen[bytes]":
    """Starts a server, which is killed when `stack` closes."""
    with log.open("wb") as output:
        process = stack.enter_context(subprocess.Popen(host.command(*words), stdout=output, stderr=output))
    stack.callback(process.kill)
    return process


def drop(*matches: str) -> None:
    """Drops the packets that fit any of the nftables expressions `matches`. All take effect at once."""
    feed(["nft", "-f", "-"], *(f"add rule bridge faults links {match} drop" for match in matches))


def drop_large_packets(host: Host, bytes_max: int) -> None:
    drop(*(f"ip {end} {host.address} meta length > {bytes_max}" for end in ("saddr", "daddr")))


def block_port(host: Host, port: int) -> None:
    drop(f"ip daddr {host.address} tcp dport {port}")


def cut(one: Host, other: Host) -> None:
    drop(*(f"ip saddr {a.address} ip daddr {b.address}" for a, b in ((one, other), (other, one))))
