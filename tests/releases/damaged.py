#!/usr/bin/env python3
"""Writes tests/releases/826ef0a/damaged-*: directories that this release has damaged, and cannot open.

The expected replies are those of the running release, whose memory is intact.
"""

import argparse
import tempfile
from contextlib import ExitStack
from pathlib import Path

from make import Query, Release, keys_of, query
from server import Client

COMMIT = "826ef0a"


def read_twice(client: Client, *keys: str) -> None:
    """Makes the next checkpoint record `keys` as deleted. They must not be on the shard of {b}."""
    client.call("EVAL", "return redis.call('EXISTS', '{b}', unpack(ARGV))", "0", *keys, *keys)


def damage(clients: list[Client], has_doubtful_keys: bool) -> list[Query]:
    def save() -> None:
        for one in clients:
            one.run("DBSIZE; SAVE")

    client = clients[0]
    client.run("SETRANGE ballast 1000000 x; SETRANGE {d}large 300000 x; RPUSH {d}list 1 2")
    client.run("MSET {d}live 1 {d}deleted 2 {d}rewritten 3 deleted 4; SET {d}ttl 5 EXAT 9999999999")
    save()
    read_twice(client, "{d}large", "{d}list", "{d}rewritten", "{d}ttl")
    client.run("DEL deleted")
    save()
    read_twice(client, "{d}live")
    if has_doubtful_keys:
        client.run("DEL {d}deleted")
    client.run("APPEND {d}rewritten !")
    save()
    client.run("WATCH {d}list; MULTI; RPUSH {d}list 3; EXEC")
    for one in clients:
        one.run("DBSIZE")
    return [*keys_of(client, 0), query(client, "DBSIZE"), query(client, "DEBUG DIGEST")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=Path, help="the release's quorate binary")
    binary = parser.parse_args().server
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        release = Release(COMMIT, binary, Path(scratch), Path(__file__).resolve().parent / COMMIT)
        for name in ("provable", "doubtful"):
            server = stack.enter_context(release.server(cores=4))
            server.start()
            queries = damage([server.connect()], name == "doubtful")
            release.pack(f"damaged-{name}", [server], queries)
        # The last node has one shard, so its checkpoint is intact.
        servers = [stack.enter_context(release.server(cores=cores)) for cores in (4, 4, 1)]
        for server in servers:
            server.start("--cluster-peers", ",".join(one.address for one in servers))
        release.pack("damaged-cluster", servers, damage([one.connect() for one in servers], True))


if __name__ == "__main__":
    main()
