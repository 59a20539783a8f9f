"""Clusters of quorate and etcd on a private network, with default timeouts, and clients that can overlap requests."""

import asyncio
import base64
import json
import secrets
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from . import harness, network
from .network import Host

KEY = "watched"
START_TIMEOUT_S = 90
BROKEN_CONNECTION = (OSError, asyncio.IncompleteReadError)

# Waits until a listening client learns something, and tells what.
Notice = Callable[[], Awaitable[str]]


@asynccontextmanager
async def sent(host: Host, port: int, request: bytes) -> AsyncIterator[asyncio.StreamReader]:
    """The replies to `request`, on a new connection."""
    reader, writer = await asyncio.open_connection(host.address, port)
    try:
        writer.write(request)
        yield reader
    finally:
        writer.close()


async def message_or_disconnect(reader: asyncio.StreamReader, marker: str) -> str:
    try:
        await reader.readuntil(marker.encode())
    except BROKEN_CONNECTION:
        return "disconnected"
    return marker


class Cluster(ABC):
    """Servers that run until `stack` closes. Each writes its log to `logs`."""

    name: str
    port: int
    peer_port: int

    def __init__(self, stack: ExitStack, binary: Path, logs: Path, groups: int = 1) -> None:
        self.binary, self.groups, self.logs = binary, groups, logs
        self.hosts = network.create(stack, 3 * groups)
        self.secret = secrets.token_hex(32)
        self.processes = [network.run(stack, host, self.line(host, harness.directory(stack)), self.log(host))
                          for host in self.hosts]

    def log(self, host: Host) -> Path:
        return self.logs / f"{host.address}.log"

    def check_running(self) -> None:
        for at, process in enumerate(self.processes):
            if process.poll() is not None:
                raise RuntimeError(f"{self.name} exited:\n{self.log(self.hosts[at]).read_text()[-2000:]}")

    async def settled(self) -> tuple[list[Host], list[Host]]:
        """The leaders and the followers, once every node takes writes and the roles have lasted for a second."""
        deadline, earlier = time.monotonic() + START_TIMEOUT_S, None
        while time.monotonic() < deadline:
            await asyncio.sleep(1)
            self.check_running()
            with suppress(*BROKEN_CONNECTION):
                if self.is_formed() and not any([await self.write(host, KEY, "old") for host in self.hosts]):
                    leaders = [host for host in self.hosts if await self.is_leader(host)]
                    if len(leaders) == self.groups and leaders == earlier:
                        return leaders, [host for host in self.hosts if host not in leaders]
                    earlier = leaders
        raise TimeoutError(f"{self.name} formed no cluster in {START_TIMEOUT_S} s")

    def is_formed(self) -> bool:
        return True

    @abstractmethod
    def line(self, host: Host, folder: str) -> list[object]:
        """The command line of a node."""

    @abstractmethod
    async def is_leader(self, host: Host) -> bool:
        """Whether the node says that it leads."""

    @abstractmethod
    async def write(self, host: Host, key: str, value: str) -> str:
        """The error reply, which is empty if the write is acknowledged."""

    @abstractmethod
    def watching(self, host: Host) -> AbstractAsyncContextManager[Notice]:
        """A client that has asked to be told when `KEY` changes."""


class Quorate(Cluster):
    name, port, peer_port = "quorate", 6379, 16379

    def line(self, host: Host, folder: str) -> list[object]:
        peers = ",".join(f"{one.address}:{self.port}" for one in self.hosts)
        groups = ["--groups", self.groups, "--keyspace-scope", "cluster"] if self.groups > 1 else []
        return [self.binary, "--bind", host.address, "--dir", folder, "--cores", 1, "--protected-mode", "no",
                "--cluster-secret", self.secret, "--cluster-peers", peers, "--expect", len(self.hosts), *groups]

    def is_formed(self) -> bool:
        line = [str(self.binary), "status", f"{self.hosts[0].address}:{self.port}", "--json"]
        status = json.loads(subprocess.run(line, capture_output=True, check=False).stdout or "{}")
        sizes = [len(group.get("members") or []) for group in status.get("groups") or [status]]
        return status.get("health") == "healthy" and sizes == [3] * self.groups

    async def is_leader(self, host: Host) -> bool:
        async with sent(host, self.port, harness.encode("INFO", "raft")) as reader:
            await reader.readuntil(b"raft_role:")
            return await reader.readline() == b"leader\r\n"

    async def error_of(self, host: Host, *words: str) -> str:
        """The error reply to a command whose reply is one line, or nothing."""
        async with sent(host, self.port, harness.encode(*words)) as reader:
            reply = (await reader.readuntil(b"\r\n")).decode()
        return reply[1:].strip() if reply.startswith("-") else ""

    async def write(self, host: Host, key: str, value: str) -> str:
        return await self.error_of(host, "SET", key, value)

    @asynccontextmanager
    async def watching(self, host: Host) -> AsyncIterator[Notice]:
        request = harness.encode("HELLO", "3") + harness.encode("CLIENT", "TRACKING", "on") + harness.encode("GET", KEY)
        async with sent(host, self.port, request) as reader:
            await reader.readuntil(b"+OK\r\n$3\r\nold\r\n")
            yield lambda: message_or_disconnect(reader, "invalidate")

    @asynccontextmanager
    async def subscribed(self, host: Host, channel: str) -> AsyncIterator[Notice]:
        async with sent(host, self.port, harness.encode("SUBSCRIBE", channel)) as reader:
            await reader.readuntil(b":1\r\n")
            yield lambda: message_or_disconnect(reader, "message")


def in_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Etcd(Cluster):
    """Reached through its JSON gateway."""

    name, port, peer_port = "etcd", 2379, 2380

    def line(self, host: Host, folder: str) -> list[object]:
        members = ",".join(f"{one.address}=http://{one.address}:{self.peer_port}" for one in self.hosts)
        clients, peers = (f"http://{host.address}:{port}" for port in (self.port, self.peer_port))
        return [self.binary, "--name", host.address, "--data-dir", folder, "--initial-cluster", members,
                "--listen-client-urls", clients, "--advertise-client-urls", clients,
                "--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]

    def post(self, host: Host, path: str, body: object, *headers: str) -> AbstractAsyncContextManager[Any]:
        text = json.dumps(body)
        lines = [f"POST /v3/{path} HTTP/1.0", f"Content-Length: {len(text)}", *headers, "", text]
        return sent(host, self.port, "\r\n".join(lines).encode())

    async def call(self, host: Host, path: str, body: object) -> Any:
        async with self.post(host, path, body) as reader:
            await reader.readuntil(b"\r\n\r\n")
            return json.loads(await reader.read())

    async def is_leader(self, host: Host) -> bool:
        status = await self.call(host, "maintenance/status", {})
        return bool(status.get("leader") == status["header"]["member_id"])

    async def write(self, host: Host, key: str, value: str) -> str:
        reply = await self.call(host, "kv/put", {"key": in_base64(key), "value": in_base64(value)})
        return "" if "header" in reply else str(reply.get("message", reply))

    @asynccontextmanager
    async def watching(self, host: Host) -> AsyncIterator[Notice]:
        request = {"create_request": {"key": in_base64(KEY)}}
        # The header is what `WithRequireLeader` sends.
        async with self.post(host, "watch", request, "Grpc-Metadata-Hasleader: true") as reader:
            await reader.readuntil(b'"created":true')
            await reader.readline()

            async def notice() -> str:
                return "event" if b'"events"' in await reader.readline() else "cancelled"

            yield notice
