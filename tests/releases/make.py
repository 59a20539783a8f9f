#!/usr/bin/env python3
"""Writes tests/releases/COMMIT with that release's own binaries.

An archive holds one data directory per node (0, 1, ..) and expected.json: each node's address and
settings, and queries with the replies that the release gave. In a partitioned cluster a node also
has queries of its own, about its group.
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
from server import HOST, Client, Server, wait_for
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
]
FIRST_WRITES = [
    "XINFO STREAM a_x FULL",
    "HPEXPIRETIME a_ttl FIELDS 3 a d e",
]


def query(client: Client, line: str, key: str = "") -> Query:
    args = [key if word == "%" else word for word in line.split()]
    return args, client.call(*args)


def keys_of(client: Client, db: int) -> list[Query]:
    """Selects a database and reads its keys: in a partitioned cluster, those of the node's group."""
    queries = [query(client, f"SELECT {db}")]
    for key in sorted(client.call("KEYS", "*")):
        reads = [READS[client.call("TYPE", key)], "PEXPIRETIME %"]
        queries += [query(client, line, key) for line in reads]
    return queries


def raft_index(client: Client, name: str) -> int:
    return int(client.call("INFO", "raft").partition(f"raft_{name}_index:")[2].split()[0])


def await_groups(servers: list[Server], count: int) -> None:
    def is_settled(server: Server) -> bool:
        client = Client(server.port)
        lines = (client.call("CLUSTER", "INFO") + client.call("INFO", "cluster")).split()
        return {"cluster_state:ok", f"cluster_groups:{count}", "cluster_unowned_keys:0"} <= {*lines}

    wait_for("settled groups", lambda: all(map(is_settled, servers)))


@dataclass
class Release:
    commit: str
    binary: Path
    scratch: Path
    out: Path

    @property
    def has_catalog(self) -> bool:
        return self.commit != "1d47c92"

    @property
    def has_version_2(self) -> bool:
        return self.commit not in ("1d47c92", "1286908")

    @property
    def has_archive(self) -> bool:
        return self.has_version_2 and self.commit != "d9f6588"

    def write(self, client: Client, prefix: str) -> None:
        workload.random_writes(client, prefix)
        workload.encodings(client, prefix)
        workload.changed_results(client, prefix)
        if self.has_catalog:
            workload.version_1_features(client, prefix)
        if self.has_version_2:
            workload.version_2_features(client, prefix)

    def contents(self, client: Client) -> list[Query]:
        time.sleep(2)  # Active expiry removes the short-lived keys and fields.
        queries = [query(client, line) for line in CATALOG + FIRST_WRITES if self.has_catalog]
        for db in reversed(range(15)):
            queries += [*keys_of(client, db), query(client, "DBSIZE")]
        return [*queries, query(client, "DEBUG DIGEST")]

    def pack(
        self, name: str, servers: list[Server], queries: list[Query], *of_nodes: list[Query]
    ) -> None:
        folder = self.scratch / name
        folder.mkdir(exist_ok=True)
        for number, server in enumerate(servers):
            server.kill()
            server.directory.rename(folder / str(number))
        nodes: list[dict[str, Any]] = [
            {"address": server.address, "settings": server.settings} for server in servers
        ]
        for node, of_node in zip(nodes, of_nodes, strict=False):
            node["queries"] = of_node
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

    def start_cluster(self, stack: ExitStack, settings: list[str], *args: str) -> list[Server]:
        servers = [stack.enter_context(self.server(one)) for one in settings]
        peers = ",".join(server.address for server in servers)
        line = f"--cluster-peers {peers} --expect {len(servers)} --cluster-election-ms 1500"
        for server in servers:
            server.start(*line.split(), *args)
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
            applied = raft_index(client, "applied")
            client.run("SAVE")
            # A new leader keeps its log for a while, in case node 0 is still there.
            wait_for("a purged log", lambda: raft_index(client, "purged") >= applied)
            workload.changed_results(client, "b_")
            self.pack("cluster", servers, self.contents(client))

    def witness(self) -> None:
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["--zone a", "--zone b", "--zone c --witness yes"])
            client = servers[0].connect()
            self.write(client, "a_")
            client.run("SAVE; SET after 1")
            self.pack("witness", servers, self.contents(client))

    def split(self) -> None:
        """Nodes 0 and 1 are group 0, nodes 2 and 3 the group that split from it. The first of each
        has a checkpoint from after the split; the second replays the split from its log."""
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["", "--log-backend fjall"])
            client = servers[0].connect()
            workload.single_slot_writes(client, "a_")
            for settings in ("--log-backend fjall", ""):
                servers.append(stack.enter_context(self.server(settings)))
                join = f"--join {servers[0].address} --join-as learner --cluster-election-ms 1500"
                servers[-1].start(*join.split())
            learners = [f"{HOST}:{server.port}" for server in servers[2:]]
            wait_for("the split", lambda: client.call("RAFT", "SPLIT", *learners, "SLOT", "8192"))
            await_groups(servers, 2)
            workload.single_slot_writes(servers[3].connect(), "b_")
            for server in servers[::2]:
                server.connect().run("SAVE")
            workload.single_slot_writes(client, "c_")
            self.pack_groups("split", servers)

    def groups(self) -> None:
        """A cluster that started as three groups of one node. Only node 1 has a checkpoint."""
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["", "", "--log-backend fjall"], "--groups", "3")
            await_groups(servers, 3)
            workload.single_slot_writes(servers[0].connect(), "a_")
            servers[1].connect().run("SAVE")
            workload.single_slot_writes(servers[2].connect(), "b_")
            self.pack_groups("groups", servers)

    def pack_groups(self, name: str, servers: list[Server]) -> None:
        time.sleep(3)  # Every group mirrors the catalog.
        clients = [server.connect() for server in servers]
        queries = [query(clients[0], line) for line in CATALOG]
        digests = [[query(one, "DBSIZE"), query(one, "DEBUG DIGEST")] for one in clients]
        for client in {str(of): one for of, one in zip(digests, clients, strict=True)}.values():
            queries += keys_of(client, 1) + keys_of(client, 0)
        self.pack(name, servers, queries, *digests)

    def archive(self) -> None:
        """Directory 0 is an archive-dir: a base of every type, and a log with all workloads."""
        with self.server(cores=3) as server:
            server.start()
            client = server.connect()
            workload.oversized(client)
            self.write(client, "base_")
            client.run("SAVE")
            server.stop()
            server.start("--archive-dir", f"{self.scratch}/archive/0", "--archive-every", "500ms")
            client = server.connect()
            self.write(client, "a_")
            queries = self.contents(client)
            server.stop()
        self.pack("archive", [], queries)

    def archive_of_groups(self) -> None:
        """The same with a split, a move, and transactions over both groups."""
        settings = f"--archive-dir {self.scratch}/archive-groups/0 --archive-every 500ms"
        with self.server(settings) as first, self.server(settings) as second:
            first.start("--keyspace-scope", "cluster")
            client = first.connect()
            workload.single_slot_writes(client, "a_")
            second.start("--join", first.address, "--join-as", "learner")
            split = f"RAFT SPLIT {HOST}:{second.port} SLOT 8192 FORCE"
            wait_for("the split", lambda: client.call(*split.split()))
            await_groups([first, second], 2)
            client.run("MSET a 1 b 2; RAFT MOVE 0 2000 TO 8192; MULTI; INCR a; INCR b; EXEC")
            workload.single_slot_writes(client, "b_")
            time.sleep(3)  # The move ends.
            queries = [query(client, line) for line in CATALOG]
            queries += [*keys_of(client, 1), *keys_of(client, 0), query(client, "DBSIZE")]
            first.stop()
            second.stop()
        self.pack("archive-groups", [], queries)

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
    parser.add_argument("--only-archives", action="store_true")
    args = parser.parse_args()
    out = Path(__file__).resolve().parent / args.commit
    out.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        release = Release(args.commit, args.server, Path(scratch), out)
        if release.has_archive:
            release.archive()
            release.archive_of_groups()
        if args.only_archives:
            return
        write_examples(args.commit, out / "examples")
        if release.has_catalog:
            if not args.application:
                parser.error("this release needs --application")
            release.application(args.application)
            release.witness()
        if release.has_version_2:
            release.split()
            release.groups()
        release.dumps_and_surface()
        release.cluster()
        for backend in ("segment", "fjall"):
            release.single(backend, checkpoints=False)
            release.single(backend, checkpoints=True)


if __name__ == "__main__":
    main()
