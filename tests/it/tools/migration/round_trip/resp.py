"""A minimal RESP2 client, so that no part of the product checks itself."""

import socket
import time

# The longest wait for anything, in seconds: a debug build on a busy machine.
PATIENCE = 60
PIPELINE_DEPTH = 200


class Failure(Exception):
    """A check that did not hold."""


class ErrorReply(str):
    """An error from the server. It is a value, since random commands may be refused."""


def encode(command):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def decode(stream):
    """Reads one value. Simple strings and bulk strings both become bytes."""
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise ConnectionError("the connection was closed")
    kind, rest = line[:1], line[1:-2]
    if kind == b"$":
        return None if rest == b"-1" else stream.read(int(rest) + 2)[:-2]
    if kind == b"*":
        return None if rest == b"-1" else [decode(stream) for _ in range(int(rest))]
    if kind == b":":
        return int(rest)
    if kind == b"+":
        return rest
    if kind == b"-":
        return ErrorReply(rest.decode(errors="replace"))
    raise Failure(f"not RESP2: {line!r}")


def pairs(flat):
    """A map, from the array that RESP2 sends for it."""
    result = dict(zip(flat[::2], flat[1::2], strict=True))
    if 2 * len(result) != len(flat):
        raise Failure(f"a reply repeats a name: {flat!r:.300}")
    return result


def wait_until(what, done):
    deadline = time.monotonic() + PATIENCE
    while not done():
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting until {what}")
        time.sleep(0.005)


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = self.socket.makefile("rb")

    def close(self):
        self.stream.close()
        self.socket.close()

    def attempt(self, commands):
        """Pipelines the commands and returns their replies, errors included."""
        replies = []
        for start in range(0, len(commands), PIPELINE_DEPTH):
            batch = commands[start : start + PIPELINE_DEPTH]
            self.socket.sendall(b"".join(map(encode, batch)))
            replies += [decode(self.stream) for _ in batch]
        return replies

    def pipeline(self, commands):
        """The same for commands that must succeed."""
        replies = self.attempt(commands)
        for command, reply in zip(commands, replies, strict=True):
            if isinstance(reply, ErrorReply):
                raise Failure(f"{command!r:.200}: {reply}")
        return replies

    def call(self, *command):
        return self.pipeline([command])[0]

    def info(self, section):
        lines = self.call("INFO", section).decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)
