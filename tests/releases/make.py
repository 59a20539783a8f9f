#!/usr/bin/env python3
"""Writes tests/releases/COMMIT with that release's own binaries.

An archive holds one data directory per node (0, 1, ..) and expected.json: each node's address and
settings, and queries with the replies that the release gave.
"""

import argparse
import hashlib
import json
import subprocess
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import workload
from server import Client, Server, wait_for
from surface import write_examples, write_surface

Query = tuple[list[str], Any]

READS = {
    "string": "GET %",
    "list": "LRANGE % 0 -1",
    "set": "SORT_RO % ALPHA",
    "hash": "HGETALL %",
    "zset": "ZRANGE % 0 -1 WITHSCORES",
    "stream": "XRANGE % - +",
}
CATALOG = [
    "ACL LIST",
    "FUNCTION LIST WITHCODE",
    f"SCRIPT EXISTS {hashlib.sha1(b'return 1').hexdigest()}",
    "CONFIG GET hash-max-listpack-entries",
    "CONFIG GET eventual-databases",
    "CONFIG GET maxmemory-policy",
    "XINFO STREAM a_x FULL",
    "HPEXPIRETIME a_ttl FIELDS 3 a d e",
]


def query(client: Client, line: str, key: str = "") -> Query:
    args = [key if word == "%" else word for word in line.split()]
    return args, client.call(*args)


@dataclass
class Release:
    commit: str
    binary: Path
    scratch: Path
    out: Path

    @property
    def has_catalog(self) -> bool:
        return self.commit != "1d47c92"

    def write(self, client: Client, prefix: str) -> None:
        workload.random_writes(client, prefix)
        workload.encodings(client, prefix)
        workload.changed_results(client, prefix)
        if self.has_catalog:
            workload.version_1_features(client, prefix)

    def contents(self, client: Client) -> list[Query]:
        time.sleep(2)  # Active expiry removes the short-lived keys and fields.
        queries = [query(client, line) for line in CATALOG if self.has_catalog]
        for db in reversed(range(15)):
            queries.append(query(client, f"SELECT {db}"))
            for key in sorted(client.call("KEYS", "*")):
                reads = [READS[client.call("TYPE", key)], "PEXPIRETIME %"]
                queries += [query(client, line, key) for line in reads]
            queries.append(query(client, "DBSIZE"))
        return [*queries, query(client, "DEBUG DIGEST")]

    def pack(self, name: str, servers: list[Server], queries: list[Query]) -> None:
        folder = self.scratch / name
        folder.mkdir(exist_ok=True)
        for number, server in enumerate(servers):
            server.kill()
            server.directory.rename(folder / str(number))
        nodes = [{"address": server.address, "settings": server.settings} for server in servers]
        expected = {"nodes": nodes, "queries": queries}
        (folder / "expected.json").write_text(json.dumps(expected))
        tar = ["tar", "--sparse", "--sort=name", "--numeric-owner", "--mtime=@0", "-I", "gzip -9"]
        subprocess.run([*tar, "-cf", self.out / f"{name}.tar.gz", "-C", folder, "."], check=True)

    def server(self, settings: str = "", cores: int = 1) -> Server:
        return Server(self.binary, Path(tempfile.mkdtemp(dir=self.scratch)), settings, cores)

    def single(self, backend: str, checkpoints: bool) -> None:
        """Log only and killed, or with checkpoints, a log tail and a clean stop."""
        with self.server(f"--log-backend {backend}", 4 if backend == "fjall" else 1) as server:
            server.start()
            client = server.connect()
            client.run("SET flushed 1; FLUSHALL")
            if self.has_catalog:
                with self.server() as source:
                    source.start()
                    workload.replication_and_eviction(client, source.connect(), source.port)
            workload.oversized(client)
            self.write(client, "a_")
            if checkpoints:
                # The transaction in the tail depends on a version and a tombstone in the checkpoint.
                client.run("SAVE; DEL a_ids; APPEND a_text !; WATCH a_ids a_text; SAVE")
                client.run("MULTI; SPOP a_pop 3; EXEC")
                workload.changed_results(client, "b_")
            queries = self.contents(client)
            if checkpoints:
                server.stop()
            self.pack(f"{backend}-{'checkpoint' if checkpoints else 'log'}", [server], queries)

    def start_cluster(self, stack: ExitStack, settings: list[str]) -> list[Server]:
        servers = [stack.enter_context(self.server(one)) for one in settings]
        peers = ",".join(server.address for server in servers)
        for server in servers:
            server.start("--cluster-peers", peers, "--expect", "3", "--cluster-election-ms", "1500")
        return servers

    def cluster(self) -> None:
        """Node 0 lags, with an early checkpoint and an uncommitted tail. Node 1 has a later
        checkpoint. Node 2 has the whole log."""
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["", "--log-backend fjall", ""])
            wait_for("a leader", lambda: any(server.is_leader() for server in servers))
            servers.sort(key=lambda server: not server.is_leader())
            client = servers[0].connect()
            workload.random_writes(client, "early")
            client.run("SAVE; SET after 1")
            for server in servers[1:]:
                server.kill()
            client.send("SET", "uncommitted", "1")
            time.sleep(0.5)
            servers[0].kill()
            for server in servers[1:]:
                server.start("--cluster-election-ms", "1500")
            client = servers[1].connect()
            self.write(client, "a_")
            client.run("SAVE")
            workload.changed_results(client, "b_")
            self.pack("cluster", servers, self.contents(client))

    def witness(self) -> None:
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["--zone a", "--zone b", "--zone c --witness yes"])
            client = servers[0].connect()
            self.write(client, "a_")
            client.run("SAVE; SET after 1")
            self.pack("witness", servers, self.contents(client))

    def dumps_and_surface(self) -> None:
        with self.server() as server:
            server.start()
            write_surface(self.commit, server, self.out)
            client = server.connect()
            self.write(client, "a_")
            queries: list[Query] = []
            for key in sorted(client.call("KEYS", "*")):
                queries.append((["RESTORE", key, "0", client.call("DUMP", key), "REPLACE"], "OK"))
                queries.append(query(client, READS[client.call("TYPE", key)], key))
            self.pack("dumps", [], queries)

    def application(self, binary: Path) -> None:
        state = subprocess.check_output([binary, self.scratch / "application" / "0"], text=True)
        self.pack("application", [], [([], state)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("server", type=Path, help="the release's quorate binary")
    parser.add_argument("--application", type=Path, help="application.rs, built with the release")
    args = parser.parse_args()
    out = Path(__file__).resolve().parent / args.commit
    out.mkdir(exist_ok=True)
    write_examples(args.commit, out / "examples")
    with tempfile.TemporaryDirectory() as scratch:
        release = Release(args.commit, args.server, Path(scratch), out)
        if release.has_catalog:
            if not args.application:
                parser.error("this release needs --application")
            release.application(args.application)
            release.witness()
        release.dumps_and_surface()
        release.cluster()
        for backend in ("segment", "fjall"):
            release.single(backend, checkpoints=False)
            release.single(backend, checkpoints=True)


if __name__ == "__main__":
    main()
