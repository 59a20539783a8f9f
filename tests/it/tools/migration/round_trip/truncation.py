"""Truncated files are refused, and change nothing."""

import gzip
import io

from resp import Failure, decode
from state import expect_state, read_state

# A crash is no refusal.
REFUSED = (1, 3)


def sample_offsets(scenario, content, boundaries):
    """The ends of the file, places where a cut looks like an end, and random offsets."""
    random, extra = scenario.route_random, 1 + scenario.size // 2000
    offsets = {0, random.randint(1, 9), len(content) - 1, *boundaries[-1:]}
    offsets |= {*random.sample(boundaries, min(extra, len(boundaries))), *random.sample(range(len(content)), extra)}
    return sorted(offsets)


def expect_refusals(scenario, cuts):
    """`cuts` yields descriptions and paths of truncated inputs."""
    target = scenario.empty_target()
    # The inputs have this key too, with another value.
    target.client.pipeline([("SELECT", 7), ("SET", "source:string", "untouched")])
    before = read_state(target)
    for description, path in cuts:
        try:
            scenario.tool("verify", path, statuses=REFUSED)
            scenario.tool("import", path, "--to", target.address, statuses=REFUSED)
            expect_state(before, target)
        except Failure as failure:
            raise Failure(f"{description}: {failure}") from failure


def cut_file(scenario, name, content, boundaries):
    # Otherwise a reader that refuses the whole format would pass.
    scenario.tool("verify", scenario.processes.file(name, content))
    offsets = sample_offsets(scenario, content, boundaries)
    cuts = ((f"{at} of {len(content)} bytes", scenario.processes.file(name, content[:at])) for at in offsets)
    expect_refusals(scenario, cuts)
    piped = content[: scenario.route_random.choice(offsets)]
    scenario.tool("import", "-", "--dir", scenario.processes.path("data"), stdin=piped, statuses=REFUSED)


def rdb_trailer(content):
    """The offsets of the end marker and of the checksum."""
    return [len(content) - 9, len(content) - 8]


def truncated_rdb(scenario):
    cut_file(scenario, "dump.rdb", scenario.rdb, rdb_trailer(scenario.rdb))


def truncated_backup(scenario):
    content = scenario.backup.read_bytes()
    cut_file(scenario, scenario.backup.name, content, rdb_trailer(content))
    cut = scenario.processes.file(scenario.backup.name, content[: scenario.route_random.randrange(len(content))])
    scenario.tool("restore", cut, "--dir", scenario.processes.path("data"), statuses=REFUSED)


def truncated_jsonl(scenario):
    content = scenario.jsonl.read_bytes()
    line_ends = [at + 1 for at, byte in enumerate(content[:-1]) if byte == ord("\n")]
    cut_file(scenario, "data.jsonl", content, line_ends)


def truncated_gzip(scenario):
    content = gzip.compress(scenario.rdb)
    # Only the trailer is missing: the RDB file inside is whole.
    cut_file(scenario, "dump.rdb.gz", content, [len(content) - 4, len(content) - 8])


def truncated_zstd(scenario):
    content = scenario.exported_zstd.read_bytes()
    cut_file(scenario, "dump.rdb.zst", content, [len(content) - 4])


def aof_offsets(content):
    """Offsets inside commands, and offsets between the commands of a transaction.

    A cut elsewhere leaves a valid, older AOF.
    """
    stream, commands, in_transactions, is_open = io.BytesIO(content), [], [], False
    while (start := stream.tell()) < len(content):
        name = decode(stream)[0].upper()
        commands.append(range(start + 1, stream.tell()))
        is_open = name == b"MULTI" or (is_open and name != b"EXEC")
        if is_open:
            in_transactions.append(stream.tell())
    return commands, in_transactions


def truncated_aof(scenario):
    directory, random = scenario.copy_of_aof(), scenario.route_random
    (file,) = directory.glob("*.incr.aof")
    content = file.read_bytes()
    commands, in_transactions = aof_offsets(content)
    count = 1 + scenario.size // 2000
    offsets = [len(content) - 1, *map(random.choice, random.sample(commands, count))]
    offsets += random.choices(in_transactions, k=count)

    def cuts():
        for at in offsets:
            file.write_bytes(content[:at])
            yield f"{at} of {len(content)} bytes of {file.name}", directory

    scenario.tool("verify", directory)
    expect_refusals(scenario, cuts())


TRUNCATING = [truncated_rdb, truncated_backup, truncated_jsonl, truncated_gzip, truncated_zstd, truncated_aof]
