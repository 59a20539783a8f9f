"""The server's CPU for an HTTP request, and for the same commands over RESP.

Each connection has one request in flight, and a round measures both protocols in turn. The client is slower than the
server, which therefore sleeps between requests: both figures include waking it, and it does not spin.
"""

import argparse
import base64
import json
import socket
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from . import machine, servers
from .memory import command

SMALL = b"v" * 32
FORMER_USERS_SECONDS = 5


@dataclass
class Case:
    """An HTTP request with its expected status, and the commands that do the same over RESP."""

    name: str
    request: bytes
    commands: list[list[bytes]]
    status: int = 200


def http_request(line: str, headers: Sequence[str] = (), body: bytes = b"") -> bytes:
    lines = [f"{line} HTTP/1.1", "Host: localhost", *headers]
    if body:
        lines += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
    return "\r\n".join([*lines, "", ""]).encode() + body


def posted(name: str, commands: list[list[bytes]]) -> Case:
    words = [[word.decode() for word in each] for each in commands]
    body = json.dumps(words if len(words) > 1 else words[0]).encode()
    return Case(name, http_request("POST /v1/command", body=body), commands)


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def close(self) -> None:
        self.replies.close()
        self.socket.close()

    def read_resp(self) -> tuple[int, bytes]:
        """Reads one reply. Returns its size, and its first line."""
        line = self.replies.readline()
        if line[:1] not in (b"+", b":", b"$", b"*") or line[1:3] == b"-1":
            raise servers.ServerFailed(f"answered {line!r}")
        size = len(line)
        if line[:1] == b"$":
            size += len(self.replies.read(int(line[1:]) + 2))
        if line[:1] == b"*":
            size += sum(self.read_resp()[0] for _ in range(int(line[1:])))
        return size, line

    def call(self, *words: bytes) -> bytes:
        self.socket.sendall(command(*words))
        return self.read_resp()[1]

    def read_http(self, case: Case) -> None:
        status, length = self.replies.readline(), 0
        while (line := self.replies.readline()).strip():
            if line.lower().startswith(b"content-length:"):
                length = int(line.split(b":")[1])
        body = b"" if case.request.startswith(b"HEAD") else self.replies.read(length)
        if int(status.split()[1]) != case.status or b'"error":' in body:
            raise servers.ServerFailed(f"{case.name}: {status!r} {body[:200]!r}")


def cases(admin: Connection) -> Iterator[Case]:
    """Stores the data of each case, and yields it."""
    admin.call(b"ACL", b"SETUSER", b"app", b"on", b">secret", b"~*", b"+@all")
    # For a while after that, every request is also checked against the former users.
    time.sleep(FORMER_USERS_SECONDS)
    for size in (32, 4096, 1 << 20, 8 << 20):
        key = f"string:{size}"
        name = key.encode()
        admin.call(b"SET", name, b"v" * size)
        yield Case(f"GET of {size:,} bytes", http_request(f"GET /v1/keys/{key}"), [[b"GET", name]])
        if size == 32:
            login = [f"Authorization: Basic {base64.b64encode(b'app:secret').decode()}"]
            yield Case("the same with a password", http_request(f"GET /v1/keys/{key}", login), [[b"GET", name]])
        if size >= 1 << 20:
            yield posted(f"command with a reply of {size:,} bytes", [[b"GET", name]])
            yield Case(f"HEAD of {size:,} bytes", http_request(f"HEAD /v1/keys/{key}"), [[b"STRLEN", name]])
            version = [b"OBJECT", b"VERSION", name]
            cached = http_request(f"GET /v1/keys/{key}", [f'If-None-Match: "{int(admin.call(*version)[1:])}"'])
            yield Case(f"304 for {size:,} bytes", cached, [version], 304)
    document = json.dumps([{"id": index, "name": f"customer {index}"} for index in range(27_000)]).encode()
    for kind, value in (("JSON text", document), ("binary data", bytes(range(256)) * 4096)):
        admin.call(b"SET", kind.encode(), value)
        yield posted(f"command with a reply of 1 MB of {kind}", [[b"GET", kind.encode()]])
    for count in (100, 5000):
        yield posted(f"list of {count:,} GETs", [[b"GET", b"string:32"]] * count)
        yield posted(f"list of {count:,} SETs", [[b"SET", b"key:%d" % index, SMALL] for index in range(count)])
    for count in (1000, 100_000):
        name = b"list:%d" % count
        admin.call(b"RPUSH", name, *[SMALL] * count)
        yield posted(f"LRANGE of {count:,} elements", [[b"LRANGE", name, b"0", b"-1"]])


def cpu_us(
    server: servers.Server,
    connections: list[Connection],
    request: bytes,
    read: Callable[[Connection], object],
    seconds: float,
) -> float:
    """Microseconds of the server's CPU for a request."""
    before, end, count = server.cpu_seconds(), time.monotonic() + seconds, 0
    while time.monotonic() < end:
        for connection in connections:
            connection.socket.sendall(request)
        for connection in connections:
            read(connection)
        count += len(connections)
    return float(server.cpu_seconds() - before) / count * 1e6


def row(
    server: servers.Server, resp: list[Connection], http: list[Connection], case: Case, options: argparse.Namespace
) -> str:
    request = b"".join(command(*each) for each in case.commands)
    resp[0].socket.sendall(request)
    size = sum(resp[0].read_resp()[0] for _ in case.commands)
    over_resp, over_http = [], []
    for _ in range(options.rounds):
        over_resp.append(cpu_us(server, resp, request, lambda each: each.replies.read(size), options.seconds))
        over_http.append(cpu_us(server, http, case.request, lambda each: each.read_http(case), options.seconds))
    ratios = [over_http[index] / over_resp[index] for index in range(options.rounds)]
    return (
        f"| {case.name} | {statistics.median(over_http):,.1f} | {statistics.median(over_resp):,.1f} "
        f"| {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |"
    )


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("binary", type=Path)
    add("--cases", default="", help="only those whose names contain this")
    add("--connections", type=int, default=8)
    add("--rounds", type=int, default=3)
    add("--seconds", type=float, default=1, help="for each protocol in a round")
    add("--scratch", default="/tmp", help="where the server's data lies")
    options = parser.parse_args(words)
    binary, http_port = options.binary.absolute(), machine.free_port()
    arguments = servers.quorate_arguments(0, ["--http-port", http_port, "--spin-us", 0])
    program = servers.Program("quorate", servers.version_of(binary), binary, arguments)
    with ExitStack() as ending:
        server = servers.start(program, "low", 0, options.scratch)
        ending.callback(server.end)
        admin = Connection(server.port)
        ending.callback(admin.close)
        print("| request | HTTP, µs | RESP, µs | ratio |\n|---|---|---|---|")
        for case in cases(admin):
            if options.cases not in case.name:
                continue
            with ExitStack() as closing:
                resp = [Connection(server.port) for _ in range(options.connections)]
                http = [Connection(http_port) for _ in resp]
                for connection in resp + http:
                    closing.callback(connection.close)
                print(row(server, resp, http, case, options), flush=True)
    return 0
