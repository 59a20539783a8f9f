"""The servers and files that routes share, each made when a route first needs it, and the check after a route."""

import shutil
from functools import cached_property
from random import Random

from mutations import mutate
from resp import Failure
from state import describe, expect_state, expect_variety, read_state
from workload import Workload


class Reference:
    """A server, and the state that a route has to reproduce."""

    def __init__(self, server):
        self.server = server
        self.state = read_state(server)


class Scenario:
    def __init__(self, processes, dialect, seed, size, thorough):
        self.processes, self.dialect, self.seed, self.size = processes, dialect, seed, size
        self.tool = processes.tool
        self.field_expiry = dialect != "redis-7.0"
        self.shared = []
        self.thorough, self.may_defer, self.deferred = thorough, True, []
        self.route_name = self.route_random = None
        self.reusable_target = None

    def random(self, purpose):
        """A separate sequence for each purpose, so that a route gets the same numbers when it runs alone."""
        return Random(f"{self.seed} {purpose}")

    def run(self, name, route):
        self.route_name, self.route_random = name, self.random(name)
        try:
            route(self)
        except BaseException:
            # The target may be in any condition.
            self.reusable_target = None
            raise
        finally:
            self.processes.stop(keep=[*self.shared, self.reusable_target])

    def share(self, server):
        self.shared.append(server)
        return server

    def workload(self, server, purpose, first_id):
        return Workload(server, self.random(purpose), self.field_expiry, self.size, first_id)

    def empty_target(self):
        self.reusable_target = self.reusable_target or self.processes.start_quorate()
        self.reusable_target.client.pipeline([("FLUSHALL",), ("FUNCTION", "FLUSH")])
        return self.reusable_target

    @cached_property
    def source(self):
        """The real server after random commands, with an AOF rewrite in their middle."""
        random = self.random("source options")
        options = ["--appendonly", "yes"]
        for name in ("--aof-use-rdb-preamble", "--rdbcompression", "--repl-diskless-sync"):
            options += [name, random.choice(["yes", "yes", "no"])]
        if self.dialect == "redis-7.0":
            # From a base of commands, it loses the consumers whose pending entries are all deleted. Later versions
            # and quorate keep them, so its own copy would be no reference.
            options += ["--aof-use-rdb-preamble", "yes"]
        server = self.share(self.processes.start_redis(None, *options))
        self.source_workload = workload = self.workload(server, "source", 0)
        workload.run(self.size // 2)
        workload.add_specimens("source")
        workload.rewrite_aof()
        workload.run(self.size // 2)
        # Every AOF has a transaction to cut.
        server.client.pipeline([("MULTI",), ("SET", "one", 1), ("SET", "two", 2), ("EXEC",), ("SAVE",)])
        reference = Reference(server)
        expect_variety(reference.state, self.field_expiry)
        return reference

    @cached_property
    def rdb(self):
        return (self.source.server.directory / "dump.rdb").read_bytes()

    def copy_of_aof(self):
        original = self.source.server.directory / "appendonlydir"
        self.source_workload.outlast_deadlines()
        return shutil.copytree(original, self.processes.path("appendonlydir"))

    @cached_property
    def aof_reference(self):
        server = self.processes.start_redis(self.copy_of_aof().parent, "--appendonly", "yes")
        return self.replayed_reference(self.share(server))

    def replayed_reference(self, copy):
        """The reference for a route that replays commands, given a real server that has replayed the same ones.

        AOFs and replication do not record everything about consumer groups, so streams count as that copy has them.
        Everything else counts as the source has it, where quorate must do better than the copy: Redis 8.8 loses a hash
        field when it replays a short expiry and its renewal after the deadline, and Redis 7.0 loses `entries-read`.
        """
        source = self.source.server
        expected, found = read_state(source), read_state(copy)
        for place, content in found.items():
            if content["type"] == "stream" == expected.get(place, {}).get("type"):
                for name, group in content["groups"].items():
                    read = group["entries-read"] = expected[place]["groups"][name]["entries-read"]
                    repair = ("SETID", place[1], name, group["last-delivered-id"], "ENTRIESREAD")
                    copy.client.pipeline([("SELECT", place[0]), ("XGROUP", *repair, -1 if read is None else read)])
                expected[place] = content
        for database, key in (place for place in {*expected, *found} if expected.get(place) != found.get(place)):
            payload, expiry = source.client.pipeline([("SELECT", database), ("DUMP", key), ("PEXPIRETIME", key)])[1:]
            repair = ("RESTORE", key, max(expiry, 0), payload, "REPLACE", "ABSTTL") if payload else ("DEL", key)
            copy.client.pipeline([("SELECT", database), repair])
        reference = Reference(copy)
        if reference.state != expected:
            raise Failure(f"the test cannot build its reference: {describe(expected, reference.state)}")
        return reference

    @cached_property
    def origin(self):
        """The quorate node that data leaves: the source's data, changed by further random commands."""
        file = self.processes.file("dump.rdb", self.rdb)
        server = self.share(self.processes.start_quorate())
        self.tool("import", file, "--to", server.address)
        self.workload(server, "origin", 10**9).run(self.size // 3)
        reference = Reference(server)
        expect_variety(reference.state, self.field_expiry)
        return reference

    def export(self, name, *options):
        path = self.processes.path(name)
        self.tool("export", "--from", self.origin.server.address, *options, path)
        return path

    @cached_property
    def jsonl(self):
        return self.export("data.jsonl", "--format", "jsonl")

    @cached_property
    def exported_zstd(self):
        return self.export("dump.rdb.zst")

    @cached_property
    def backup(self):
        folder = self.processes.path("backups")
        folder.mkdir()
        self.tool("backup", "--from", self.origin.server.address, folder)
        (file,) = folder.glob("*.rdb")
        return file

    def check(self, reference, target):
        """The target holds the reference's state, and `compare` says so until the target changes a little.

        `compare` looks at a difference for seconds before it reports it. So unless the run is thorough, it does that
        in the background, and only where both servers stay as they are meanwhile.
        """
        expect_state(reference.state, target)
        compare = ("compare", reference.server.address, target.address)
        self.tool(*compare)
        if not self.thorough and (target is self.reusable_target or not self.may_defer):
            return
        mutation = mutate(target, reference.state, self.route_random)
        comparison = self.processes.start_tool(*compare)

        def expect_difference():
            try:
                comparison.finish(statuses=(1,))
            except Failure as failure:
                if read_state(target) == reference.state:
                    raise Failure(f"the test's mutation changed nothing ({mutation})") from failure
                raise Failure(f"compare misses a mutation ({mutation}): {failure}") from failure
            # An unreachable server gives status 1 too.
            for server in (reference.server, target):
                server.client.call("PING")

        if self.thorough:
            expect_difference()
        else:
            self.share(target)
            self.deferred.append((self.route_name, expect_difference))

    def take_deferred(self):
        """Route names with their outstanding checks. Routes that run after this leave none."""
        self.may_defer = False
        return self.deferred
