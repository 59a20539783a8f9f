"""The ways into quorate and out of it."""

import gzip

from resp import Failure, wait_until
from scenario import Reference
from state import expect_state

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


def zstd_frame(content):
    """A frame of raw blocks (RFC 8878) with a window of 128 KiB: the standard library has no compressor."""
    frame, block_size = ZSTD_MAGIC + bytes([0, 7 << 3]), 50_000
    for start in range(0, len(content), block_size):
        block, last = content[start : start + block_size], start + block_size >= len(content)
        frame += (len(block) << 3 | last).to_bytes(3, "little") + block
    return frame


def import_file(scenario, reference, path):
    target = scenario.empty_target()
    scenario.tool("import", path, "--to", target.address)
    scenario.tool("verify", path)
    scenario.check(reference, target)


def import_rdb(scenario):
    import_file(scenario, scenario.source, scenario.processes.file("dump.rdb", scenario.rdb))


def import_gzip(scenario):
    import_file(scenario, scenario.source, scenario.processes.file("dump.rdb.gz", gzip.compress(scenario.rdb)))


def import_zstd(scenario):
    import_file(scenario, scenario.source, scenario.processes.file("dump.rdb.zst", zstd_frame(scenario.rdb)))


def import_stdin(scenario):
    target = scenario.empty_target()
    scenario.tool("import", "-", "--to", target.address, stdin=scenario.rdb)
    scenario.check(scenario.source, target)


def start_on(scenario, directory):
    return scenario.processes.start_quorate(directory, cores=scenario.route_random.randint(2, 5))


def import_rdb_dir(scenario):
    directory = scenario.processes.path("data")
    scenario.tool("import", scenario.processes.file("dump.rdb", scenario.rdb), "--dir", directory)
    scenario.check(scenario.source, start_on(scenario, directory))


def import_aof(scenario):
    """By its directory, then on top of that by its manifest: the second import changes nothing."""
    reference, directory, target = scenario.aof_reference, scenario.copy_of_aof(), scenario.empty_target()
    scenario.tool("import", directory, "--to", target.address)
    expect_state(reference.state, target)
    scenario.tool("verify", directory)
    try:
        scenario.tool("import", directory / "appendonly.aof.manifest", "--to", target.address)
        expect_state(reference.state, target)
    except Failure as failure:
        raise Failure(f"second import: {failure}") from failure
    scenario.check(reference, target)


def import_manifest_dir(scenario):
    manifest, directory = scenario.copy_of_aof() / "appendonly.aof.manifest", scenario.processes.path("data")
    scenario.tool("import", manifest, "--dir", directory)
    scenario.tool("verify", manifest)
    scenario.check(scenario.aof_reference, start_on(scenario, directory))


def import_live(scenario):
    target = scenario.empty_target()
    scenario.tool("import", f"redis://{scenario.source.server.address}", "--to", target.address)
    scenario.check(scenario.source, target)


def load_in_redis(scenario, content):
    directory = scenario.processes.file("dump.rdb", content).parent
    scenario.check(scenario.origin, scenario.processes.start_redis(directory))


def target_options(scenario):
    # Redis 7.0 has no active times of consumers, which export names as left out. The state shows any other loss.
    return ["--target", scenario.dialect, *(["--allow-partial"] if scenario.dialect == "redis-7.0" else [])]


def export_rdb(scenario):
    path = scenario.export("dump.rdb", *target_options(scenario))
    scenario.tool("verify", path)
    load_in_redis(scenario, path.read_bytes())


def export_stdout(scenario):
    address = scenario.origin.server.address
    load_in_redis(scenario, scenario.tool("export", "--from", address, *target_options(scenario), "-"))


def export_gzip(scenario):
    path = scenario.export("dump.rdb.gz", *target_options(scenario))
    scenario.tool("verify", path)
    load_in_redis(scenario, gzip.decompress(path.read_bytes()))


def export_zstd(scenario):
    if not scenario.exported_zstd.read_bytes().startswith(ZSTD_MAGIC):
        raise Failure("the exported file is not a zstd frame")
    import_file(scenario, scenario.origin, scenario.exported_zstd)


def export_jsonl(scenario):
    import_file(scenario, scenario.origin, scenario.jsonl)


def backup_restore(scenario):
    directory = scenario.processes.path("data")
    scenario.tool("verify", scenario.backup)
    scenario.tool("restore", scenario.backup.parent, "--dir", directory)
    scenario.check(scenario.origin, start_on(scenario, directory))
    # A backup has field expiry in Redis' format, which Valkey does not read.
    if scenario.dialect != "valkey-9":
        load_in_redis(scenario, scenario.backup.read_bytes())


def wait_for_replica(replica, what, done):
    try:
        wait_until(what, done)
    except Failure as failure:
        raise Failure(f"{failure}; the replica's log ends with:\n{replica.log_tail()}") from failure


def start_replica(scenario, primary):
    replica = scenario.processes.start_redis()
    replica.client.call("REPLICAOF", "127.0.0.1", primary.port)

    def synced():
        # A replica that cannot load the snapshot would ask for it again and again.
        if replica.log.read_bytes().count(b"Loading DB in memory") > 2:
            raise Failure("the replica cannot load the snapshot")
        return replica.client.info("replication")["master_link_status"] == "up"

    wait_for_replica(replica, "the replica has the snapshot", synced)
    return replica


def catch_up_and_detach(replica):
    """Expects that the primary's last write was the key `end` in database 0."""
    replica.client.call("SELECT", 0)
    wait_for_replica(replica, "the replica is up to date", lambda: replica.client.call("EXISTS", "end"))
    replica.client.call("REPLICAOF", "NO", "ONE")


def write_while_followed(scenario, primary, purpose):
    workload = scenario.workload(primary, purpose, 2 * 10**9)
    workload.run(scenario.size // 2)
    workload.add_specimens("followed")
    primary.client.pipeline([("SELECT", 0), ("SET", "end", 1)])


def replica_of_quorate(scenario):
    origin = scenario.origin
    replica = start_replica(scenario, origin.server)
    expect_state(origin.state, replica)
    write_while_followed(scenario, origin.server, "quorate as primary")
    catch_up_and_detach(replica)
    scenario.check(Reference(origin.server), replica)


def replicaof_cutover(scenario):
    source, target = scenario.source, scenario.empty_target()
    target.client.call("REPLICAOF", "127.0.0.1", source.server.port)
    wait_for_replica(
        target, "quorate follows", lambda: target.client.info("replication").get("quorate_source_phase") == "following"
    )
    replica = start_replica(scenario, source.server)
    expect_state(source.state, target)
    write_while_followed(scenario, source.server, "quorate as replica")
    # Nothing waits for quorate to catch up: that is the job of cutover.
    scenario.tool("cutover", source.server.address, target.address, "--hold", 600)
    # The pause would hold back PFCOUNT.
    source.server.client.call("CLIENT", "UNPAUSE")
    catch_up_and_detach(replica)
    scenario.check(scenario.replayed_reference(replica), target)


# These leave the shared servers as they are.
COPYING = [
    import_rdb,
    import_rdb_dir,
    import_stdin,
    import_gzip,
    import_zstd,
    import_live,
    import_aof,
    import_manifest_dir,
    export_rdb,
    export_stdout,
    export_gzip,
    export_zstd,
    export_jsonl,
    backup_restore,
]
# These write to the shared servers, so they run last.
REPLICATING = [replica_of_quorate, replicaof_cutover]
