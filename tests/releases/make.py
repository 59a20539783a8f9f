#!/usr/bin/env python3
"""Writes tests/releases/COMMIT with that release's own binaries.

An archive holds one data directory per node (0, 1, ..) and expected.json: each node's address and
settings, and queries with the replies that the release gave. In a partitioned cluster a node also
has queries of its own, about its group.
"""

import argparse
import hashlib
import json
import signal
import subprocess
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass, replace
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
    "ReJSON-RL": "JSON.GET %",
    "MBbloom--": "BF.DEBUG %",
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
VERSION_3_SETTINGS = [
    "CONFIG GET keyspace-scope",
    "CONFIG GET min-durability",
    "CONFIG GET pop-redelivery",
    "CONFIG GET slot-move-pause-max",
    "CONFIG GET slot-move-rate",
]
VERSION_4_SETTINGS = [
    "CONFIG GET bf-error-rate",
    "CONFIG GET bf-expansion-factor",
    "CONFIG GET bf-initial-size",
    "CONFIG GET ordered-pipelines",
]


def query(client: Client, line: str, key: str = "") -> Query:
    args = [key if word == "%" else word for word in line.split()]
    return args, client.call(*args)


def value_of(client: Client, key: str) -> list[Query]:
    kind = client.call("TYPE", key)
    queries = [query(client, READS[kind], key)]
    if kind == "MBbloom--":
        queries.append(query(client, "BF.MEXISTS % a i0 i9 i39 absent", key))
        queries += [(["BF.SCANDUMP", key, str(at)], reply) for at, reply in workload.filter_chunks(client, key)]
    return queries


def keys_of(client: Client, db: int) -> list[Query]:
    """Selects a database and reads its keys: in a partitioned cluster, those of the node's group."""
    queries = [query(client, f"SELECT {db}")]
    for key in sorted(client.call("KEYS", "*")):
        queries += [*value_of(client, key), query(client, "PEXPIRETIME %", key)]
    return queries


def has_phase(client: Client, move: int, phase: str) -> bool:
    return any(phase in one for one in client.call("RAFT", "MOVE", "STATUS", str(move)))


def moved_bytes(client: Client, move: int) -> int:
    status = client.call("RAFT", "MOVE", "STATUS", str(move))[0]
    return status[status.index("bytes") + 1]


def await_move(client: Client, move: int, phase: str) -> None:
    wait_for(f"a move in the phase {phase}", lambda: has_phase(client, move, phase))


def move_slots(client: Client, slots: str, target: int, phase: str = "done") -> int:
    """Starts a move of slots that have one owner, waits for `phase`, and returns the move's id."""
    move = client.call(*f"RAFT MOVE {slots} TO {target}".split())
    await_move(client, move, phase)
    return move


def move_changing_values(client: Client, target: int) -> None:
    """Moves large values while they change, so that the target's log has patches of every type."""
    p = "{3}large:"
    workload.large_collections(client, p)
    workload.large_document(client, p)
    workload.large_filter(client, p)
    client.run(f"SETRANGE {p}string 300000 x; CONFIG SET slot-move-rate 500kb")
    move = client.call(*f"RAFT MOVE 1000 2000 TO {target} EVICT".split())
    for step in range(12):
        workload.change_large_values(client, p, step)
        client.run(f"SETRANGE {p}string {step * 20000} changed")
        time.sleep(0.25)
    await_move(client, move, "done")
    client.run("CONFIG SET slot-move-rate 50mb")


def raft_index(client: Client, name: str) -> int:
    return int(client.info("raft", f"raft_{name}_index"))


def is_quarantined(client: Client) -> bool:
    return client.info("raft", "raft_quarantined") == "1"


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
    is_held_at_version_3: bool = False

    @property
    def has_catalog(self) -> bool:
        return self.commit != "1d47c92"

    @property
    def has_version_2(self) -> bool:
        return self.commit not in ("1d47c92", "1286908")

    @property
    def has_version_3(self) -> bool:
        return self.has_version_2 and self.commit != "d9f6588"

    @property
    def has_version_4(self) -> bool:
        return self.has_version_3 and self.commit != "826ef0a" and not self.is_held_at_version_3

    @property
    def renames(self) -> list[str]:
        """Not among a fixture's settings, so a replay has to take them from the log."""
        return workload.RENAME if self.has_version_4 else []

    @property
    def recovery_lowers_version(self) -> bool:
        """After a forced recovery, checkpoints say version 3 until a leader has loaded one."""
        return self.commit == "a270b5b"

    @property
    def has_shard_bugs(self) -> bool:
        """See workload.py."""
        return self.commit == "826ef0a"

    def write_large_values(self, client: Client) -> None:
        workload.oversized(client)
        if self.has_version_3:
            workload.large_collections(client, "large:")
        if self.has_version_4:
            workload.large_document(client, "large:")
            workload.large_filter(client, "large:")

    def write(self, client: Client, prefix: str) -> None:
        workload.random_writes(client, prefix, self.has_shard_bugs)
        workload.encodings(client, prefix)
        workload.changed_results(client, prefix, self.has_shard_bugs)
        if self.has_catalog:
            workload.version_1_features(client, prefix)
        if self.has_version_2:
            workload.version_2_features(client, prefix)
        if self.has_version_3:
            workload.version_3_features(client, prefix)
        if self.has_version_4:
            workload.version_4_features(client, prefix)

    def write_to_slots(self, client: Client, prefix: str) -> None:
        workload.single_slot_writes(client, prefix)
        if self.has_version_4:
            workload.single_slot_documents_and_filters(client, prefix)

    def settings_and_retries(self, client: Client) -> list[Query]:
        """From version 3 on. The retries must get their replies from the receipts."""
        settings = VERSION_3_SETTINGS + (VERSION_4_SETTINGS if self.has_version_4 else [])
        return [query(client, line) for line in settings + workload.once_requests("a_")]

    def one_keyspace_queries(self, client: Client) -> list[Query]:
        queries = [query(client, line) for line in CATALOG] + self.settings_and_retries(client)
        return [*queries, *keys_of(client, 1), *keys_of(client, 0), query(client, "DBSIZE")]

    def one_keyspace_contents(self, servers: list[Server]) -> list[list[Query]]:
        """Under `keyspace-scope cluster`: the queries for any node, then those about each node's group."""
        time.sleep(3)  # Every group mirrors the catalog.
        clients = [server.connect() for server in servers]
        queries = self.one_keyspace_queries(clients[0])
        of_group = ["CLIENT SETNAME quorate-tool", "DBSIZE", "DEBUG DIGEST", "RESET"]
        return [queries, *([query(client, line) for line in of_group] for client in clients)]

    def contents(self, client: Client) -> list[Query]:
        time.sleep(2)  # Active expiry removes the short-lived keys and fields.
        queries = [query(client, line) for line in CATALOG + FIRST_WRITES if self.has_catalog]
        if self.has_version_3:
            queries += self.settings_and_retries(client)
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
            server.start(*self.renames)
            client = server.connect()
            client.run("SET flushed 1; FLUSHALL")
            if self.has_catalog:
                with self.server() as source:
                    source.start()
                    workload.replication_and_eviction(client, source.connect(), source.port)
            self.write_large_values(client)
            self.write(client, "a_")
            if self.has_version_3:
                workload.undelivered_pops(client)
            if checkpoints and self.has_version_4:
                for step, key in enumerate(["a_scalar", "a_default"]):
                    client.run(f"SAVE; DEL {key}; BF.ADD a_scaled new{step}; JSON.TOGGLE a_document $.on")
                    if step == 0:
                        workload.change_large_values(client, "large:", step)
            if checkpoints:
                # The transaction in the tail depends on a version and a tombstone in the checkpoint.
                watched = "a_text" if self.has_shard_bugs else "a_ids a_text"
                client.run(f"SAVE; DEL a_ids; APPEND a_text !; WATCH {watched}; SAVE")
                client.run("MULTI; SPOP a_pop 3; EXEC")
                workload.changed_results(client, "b_", self.has_shard_bugs)
            if self.has_version_4:
                workload.change_large_values(client, "large:", 1)
                workload.renamed_command(client)
            queries = self.contents(client)
            if checkpoints:
                server.stop()
            self.pack(f"{backend}-{'checkpoint' if checkpoints else 'log'}", [server], queries)

    def held(self) -> None:
        """A node that `cluster-version-max 3` has held back, killed with two layers and a log tail. That
        line is not among the fixture's settings."""
        release = replace(self, is_held_at_version_3=True)
        with self.server(cores=3) as server:
            server.start("--cluster-version-max", "3")
            client = server.connect()
            release.write_large_values(client)
            release.write(client, "a_")
            client.run("SAVE; DEL a_ids; APPEND a_text !; SAVE")
            release.write(client, "b_")
            workload.watch_over_a_flush(client, "b_")
            assert client.info("raft", "raft_cluster_version") == "3"
            self.pack("held", [server], release.contents(client))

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
            workload.random_writes(client, "early", self.has_shard_bugs)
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
            workload.changed_results(client, "b_", self.has_shard_bugs)
            self.pack("cluster", servers, self.contents(client))

    def witness(self) -> None:
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["--zone a", "--zone b", "--zone c --witness yes"])
            client = servers[0].connect()
            self.write(client, "a_")
            client.run("SAVE; SET after 1")
            if self.has_version_4:
                client.run("RAFT DIFF")  # Logs requests for key listings.
            self.pack("witness", servers, self.contents(client))

    def quarantined(self) -> None:
        """Node 2 has diverged. Its checkpoint hides that from a replay, so only its meta store says so."""
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["", "", ""])
            wait_for("a leader", lambda: any(server.is_leader() for server in servers))
            servers.sort(key=lambda server: not server.is_leader())
            client, diverged = servers[0].connect(), servers[2].connect()
            client.run("SET a right")
            wait_for("the write", lambda: diverged.call("GET", "a"))
            diverged.run("DEBUG SPOIL a")
            # Only a write starts a sweep of digests.
            wait_for("the quarantine", lambda: client.call("INCR", "writes") and is_quarantined(diverged))
            diverged.run("SAVE")
            self.pack("quarantined", servers, keys_of(client, 0))

    def recovered(self, is_held: bool) -> None:
        """The survivor of a forced recovery, killed with a checkpoint and a log tail from after it. The tail has
        writes whose results differ between versions 3 and 4. If `is_held`, version 4 starts in the tail."""
        first = replace(self, is_held_at_version_3=is_held)
        limit = ["--cluster-version-max", "3"] if is_held else []
        with ExitStack() as stack:
            survivor, lost = self.start_cluster(stack, ["--log-backend fjall" if is_held else "", ""], *limit)
            first.write_to_slots(survivor.connect(), "a_")
            lost.kill()
            survivor.recover(*limit)
            client = survivor.connect()
            client.run("SAVE")
            workload.watch_over_a_flush(client, "a_")
            if is_held:
                client.run("CONFIG SET cluster-version-max 0")
                wait_for("version 4", lambda: (survivor.directory / "version").read_text() == "4\n")
            self.write_to_slots(client, "b_")
            client.call("RESTORE", "restored", "0", client.call("DUMP", "b_{0}j"))
            workload.watch_over_a_flush(client, "b_")
            queries = [query(client, line) for line in CATALOG + VERSION_4_SETTINGS]
            queries += [query(client, "EXISTS a_committed:flush")]
            queries += [*keys_of(client, 1), *keys_of(client, 0), query(client, "DEBUG DIGEST")]
            self.pack("recovered-held" if is_held else "recovered", [survivor], queries)

    def split(self) -> None:
        """Nodes 0 and 1 are group 0, nodes 2 and 3 the group that split from it. The first of each
        has a checkpoint from after the split; the second replays the split from its log."""
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["", "--log-backend fjall"])
            client = servers[0].connect()
            self.write_to_slots(client, "a_")
            for settings in ("--log-backend fjall", ""):
                servers.append(stack.enter_context(self.server(settings)))
                join = f"--join {servers[0].address} --join-as learner --cluster-election-ms 1500"
                servers[-1].start(*join.split())
            learners = [f"{HOST}:{server.port}" for server in servers[2:]]
            wait_for("the split", lambda: client.call("RAFT", "SPLIT", *learners, "SLOT", "8192"))
            await_groups(servers, 2)
            self.write_to_slots(servers[3].connect(), "b_")
            for server in servers[::2]:
                server.connect().run("SAVE")
            self.write_to_slots(client, "c_")
            self.pack_groups("split", servers)

    def groups(self) -> None:
        """A cluster that started as three groups of one node. Only node 1 has a checkpoint."""
        with ExitStack() as stack:
            servers = self.start_cluster(stack, ["", "", "--log-backend fjall"], "--groups", "3")
            await_groups(servers, 3)
            self.write_to_slots(servers[0].connect(), "a_")
            servers[1].connect().run("SAVE")
            self.write_to_slots(servers[2].connect(), "b_")
            self.pack_groups("groups", servers)

    def start_one_keyspace(self, stack: ExitStack, settings: list[str]) -> list[Server]:
        """Starts groups of one node with `keyspace-scope cluster`. Returns the nodes by group id."""
        servers = self.start_cluster(stack, settings, "--groups", str(len(settings)))
        await_groups(servers, len(servers))
        servers.sort(key=lambda server: int(server.connect().info("cluster", "cluster_group")))
        client = servers[0].connect()
        client.run("CONFIG SET keyspace-scope cluster pop-redelivery yes")
        workload.cross_group_writes(client, "a_")
        self.write_to_slots(client, "a_")
        return servers

    def moved(self) -> None:
        """Two groups are left of three, after finished and aborted moves and a forced recovery of
        node 1. Node 0 has its whole log, and node 1 a checkpoint."""
        with ExitStack() as stack:
            servers = self.start_one_keyspace(stack, ["", "--log-backend fjall", ""])
            _, second, third = (int(s.connect().info("cluster", "cluster_group")) for s in servers)
            client = servers[0].connect()
            move_slots(client, f"{third} 16383", 0)
            wait_for("the retirement", lambda: client.call("RAFT", "RETIRE", str(third)))
            servers.pop().stop()
            await_groups(servers, 2)
            client.run("SETRANGE {3}slow 300000 x; CONFIG SET slot-move-rate 1000")
            move = move_slots(client, "1000 2000", second, "copying")
            client.run("RAFT MOVE ABORT; DEL {3}slow; CONFIG SET slot-move-rate 50mb")
            await_move(client, move, "aborted")
            with self.server() as lost:  # A group of one node refuses a recovery.
                lost.start("--join", servers[1].address)
                lost.connect()
            servers[1].recover()
            if self.recovery_lowers_version:  # A restarted leader logs version 4 again.
                servers[1].connect().run("SAVE")
                servers[1].stop()
                servers[1].start()
                wait_for("version 4", lambda: Client(servers[1].port).info("raft", "raft_cluster_version") == "4")
            await_groups(servers, 2)
            move_slots(client, "1000 2000", second)
            if self.has_version_4:
                workload.cross_group_scripts(client, "a_")
            workload.cross_group_writes(servers[1].connect(), "b_")
            servers[1].connect().run("SAVE")
            self.write_to_slots(client, "b_")
            move_slots(client, "9000 10000", 0)
            if self.has_version_4:
                await_groups(servers, 2)
                move_changing_values(client, 0)
            await_groups(servers, 2)
            self.pack("moved", servers, *self.one_keyspace_contents(servers))

    def interrupted(self, checkpoints: bool) -> None:
        """Two groups, killed with a move that is copying, an unconfirmed pop, and a transaction that
        node 1 has committed and node 0 has only prepared. The replies are those after the release
        has finished all three, on a copy of the directories."""
        with ExitStack() as stack:
            servers = self.start_one_keyspace(stack, ["", "--log-backend fjall"])
            first, second, coordinator = (servers[node].connect() for node in (0, 1, 0))
            decisions = ("cluster", "cluster_transaction_decisions")
            wait_for("no decisions", lambda: second.info(*decisions) == "0")
            if self.has_version_4:
                (workload.large_document if checkpoints else workload.large_filter)(first, "{3}")
            else:
                first.run("SETRANGE {3}slow 300000 x")
            first.run("CONFIG SET slot-move-rate 1000")
            move = move_slots(first, "0 2000", 8192, "copying")
            if self.has_version_4:
                wait_for("the first patch", lambda: moved_bytes(first, move) > 10000)
                assert moved_bytes(first, move) < 300000, "the target must have only a part of the value"
            stack.callback(workload.unconfirmed_pop(first, "{2}jobs").close)
            servers[1].send_signal(signal.SIGSTOP)
            if self.has_version_4:
                workload.send_cross_group_scripts(coordinator, "a_")
            else:
                coordinator.send("MSET", "a", "committed", "b", "committed")
            wait_for("a lock", lambda: first.info("cluster", "cluster_locked_slots") == "1")
            if checkpoints:
                first.run("SAVE")
            time.sleep(0.1)  # The request for the decision reaches node 1's socket.
            assert first.call("LLEN", "{2}jobs") == 1
            assert first.info("cluster", "cluster_owned_slots") == "0-8191"
            servers[0].send_signal(signal.SIGSTOP)
            servers[1].send_signal(signal.SIGCONT)
            wait_for("the commit", lambda: second.call("GET", "a"))
            if checkpoints:
                second.run("SAVE")
            for server in servers:
                server.kill()
                subprocess.run(["cp", "-a", server.directory, f"{server.directory}.killed"], check=True)

            for server in servers:
                server.start()
            client = servers[0].connect()
            client.run("CONFIG SET slot-move-rate 0")
            await_move(client, move, "done")
            wait_for("the redelivery", lambda: client.call("LLEN", "{2}jobs") == 3)
            wait_for("the transaction", lambda: client.call("GET", "b"))
            await_groups(servers, 2)
            contents = self.one_keyspace_contents(servers)
            for server in servers:
                server.directory = Path(f"{server.directory}.killed")
            self.pack(f"interrupted-{'checkpoint' if checkpoints else 'log'}", servers, *contents)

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
            self.write_large_values(client)
            self.write(client, "base_")
            client.run("SAVE")
            server.stop()
            server.start("--archive-dir", f"{self.scratch}/archive/0", "--archive-every", "500ms", *self.renames)
            client = server.connect()
            self.write(client, "a_")
            if self.has_version_4:
                workload.change_large_values(client, "large:", 0)
                workload.renamed_command(client)
            workload.undelivered_pops(client)
            queries = self.contents(client)
            server.stop()
        self.pack("archive", [], queries)

    def archive_of_groups(self) -> None:
        """The same with a split, a move, and transactions over both groups."""
        settings = f"--archive-dir {self.scratch}/archive-groups/0 --archive-every 500ms"
        with self.server(settings) as first, self.server(settings) as second:
            first.start("--keyspace-scope", "cluster")
            client = first.connect()
            self.write_to_slots(client, "a_")
            second.start("--join", first.address, "--join-as", "learner")
            split = f"RAFT SPLIT {HOST}:{second.port} SLOT 8192 FORCE"
            wait_for("the split", lambda: client.call(*split.split()))
            await_groups([first, second], 2)
            client.run("MSET a 1 b 2; RAFT MOVE 0 2000 TO 8192; MULTI; INCR a; INCR b; EXEC")
            self.write_to_slots(client, "b_")
            time.sleep(3)  # The move ends.
            if self.has_version_4:
                await_groups([first, second], 2)
                move_changing_values(client, 0)
                workload.cross_group_scripts(client, "a_")
            workload.receipts(client, "a_")
            queries = self.one_keyspace_queries(client)
            first.stop()
            second.stop()
        self.pack("archive-groups", [], queries)

    def back_up(self, name: str, servers: list[Server]) -> None:
        """Makes a scheduled backup due and waits for it, and then runs `quorate backup`."""
        clients = [server.connect() for server in servers]
        now = int(time.time())
        time.sleep(3)
        for client in clients:
            client.run("CONFIG SET backup-every 3")
        wait_for("a backup", lambda: all(int(one.info("persistence", "backup_last_time")) > now for one in clients))
        for client in clients:
            client.run("CONFIG SET backup-every 86400")
        folder = self.scratch / name / "1"
        subprocess.run([self.binary, "backup", "--from", f"{HOST}:{servers[0].port}", folder], check=True)

    def pack_backups(self, name: str, servers: list[Server], queries: list[Query]) -> None:
        """Directory 0 is a backup-dir, and directory 1 the folder of `quorate backup`. Each has an early
        backup, and a later one with the data of the queries."""
        self.back_up(name, servers)
        for server in servers:
            server.stop()
        # A backup has no scripts, and a restore chooses encodings anew, which changes the digest.
        self.pack(name, [], [one for one in queries if one[0][0] not in ("SCRIPT", "DEBUG")])

    def backups(self) -> None:
        with self.server(f"--backup-dir {self.scratch}/backups/0", cores=3) as server:
            server.start()
            client = server.connect()
            client.run("SET early 1")
            self.back_up("backups", [server])
            client.run("DEL early")
            self.write_large_values(client)
            self.write(client, "a_")
            self.pack_backups("backups", [server], self.contents(client))

    def backups_of_groups(self) -> None:
        """Two groups under `keyspace-scope cluster`, with a move between the backups."""
        with ExitStack() as stack:
            servers = self.start_one_keyspace(stack, [f"--backup-dir {self.scratch}/backups-groups/0"] * 2)
            client = servers[0].connect()
            self.back_up("backups-groups", servers)
            move_slots(client, "0 2000", 8192)
            await_groups(servers, 2)
            workload.cross_group_scripts(client, "a_")
            self.write_to_slots(client, "b_")
            self.pack_backups("backups-groups", servers, self.one_keyspace_contents(servers)[0])

    def dumps_and_surface(self) -> None:
        with self.server() as server:
            server.start()
            write_surface(self.commit, server, self.out)
            client = server.connect()
            self.write(client, "a_")
            if self.has_version_4:
                workload.large_document(client, "large:")
                workload.large_filter(client, "large:")
            queries: list[Query] = []
            for key in sorted(client.call("KEYS", "*")):
                queries.append((["RESTORE", key, "0", client.call("DUMP", key), "REPLACE"], "OK"))
                queries += value_of(client, key)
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
        if release.has_version_3:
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
        if release.has_version_3:
            release.moved()
            release.interrupted(checkpoints=False)
            release.interrupted(checkpoints=True)
        if release.has_version_4:
            release.backups()
            release.backups_of_groups()
            release.held()
            release.quarantined()
            release.recovered(is_held=False)
            release.recovered(is_held=True)
        release.dumps_and_surface()
        release.cluster()
        for backend in ("segment", "fjall"):
            release.single(backend, checkpoints=False)
            release.single(backend, checkpoints=True)


if __name__ == "__main__":
    main()
