"""Small changes to a state, each of which `quorate compare` must notice."""

from commands import FAR_MS
from state import FUNCTIONS

MINUTE_MS = 60_000


def stream_mutations(key, stream):
    yield "last id", ("XSETID", key, f"{2**63}-0")
    yield "entries-added", ("XSETID", key, stream["last-generated-id"], "ENTRIESADDED", stream["entries-added"] + 1)
    yield "new group", ("XGROUP", "CREATE", key, "mutation", 0)
    for entry_id, _ in stream["value"][:1]:
        yield "stream entry", ("XDEL", key, entry_id)
    entry_ids = {entry_id for entry_id, _ in stream["value"]}
    for name, group in stream["groups"].items():
        yield "new consumer", ("XGROUP", "CREATECONSUMER", key, name, "mutation")
        yield "group position", ("XGROUP", "SETID", key, name, f"{2**63}-0")
        for entry_id, entry in group["pending"].items():
            yield "pending entry", ("XACK", key, name, entry_id)
            if entry_id in entry_ids:
                count = entry["deliveries"] + 1
                yield "delivery count", ("XCLAIM", key, name, entry["owner"], 0, entry_id, "RETRYCOUNT", count)


def key_mutations(key, content):
    kind, value = content["type"], content["value"]
    yield "missing key", ("DEL", key)
    if content["expiry"] > 0:
        yield "later expiry", ("PEXPIREAT", key, content["expiry"] + MINUTE_MS)
        yield "no expiry", ("PERSIST", key)
    else:
        yield "new expiry", ("PEXPIREAT", key, FAR_MS)
    if kind == "string" and value.startswith(b"HYLL"):
        yield "HyperLogLog", ("PFADD", key, *(f"mutation {at}" for at in range(30)))
    elif kind == "string":
        yield "string", ("APPEND", key, b"\x00")
    elif kind == "list":
        yield "list element", ("LSET", key, -1, value[-1] + b"\x00")
    elif kind == "set":
        yield "set member", ("SADD", key, "mutation")
    elif kind == "zset":
        member, score = value[-1]
        yield "score", ("ZADD", key, repr(score * (1 + 2**-52)) if 1 < abs(score) < 1e300 else "0.75", member)
    elif kind == "hash":
        for field in sorted(value.keys() - content["field-expiry"].keys())[:1]:
            yield "hash value", ("HSET", key, field, value[field] + b"\x00")
        for field, expiry in sorted(content["field-expiry"].items()):
            yield "field expiry", ("HPEXPIREAT", key, expiry + MINUTE_MS, "FIELDS", 1, field)
    else:
        yield from stream_mutations(key, content)


def mutate(server, state, random):
    """Makes one change on a server that holds `state`, and describes it. Each kind of change is equally likely."""
    kinds = {
        "extra key": [(0, ("SET", "mutation", 1))],
        "key in an empty database": [(13, ("SET", "mutation", 1))],
    }
    for (database, key), content in sorted(state.items()):
        if database == FUNCTIONS:
            found = [
                ("missing library", ("FUNCTION", "DELETE", key)),
                ("library code", ("FUNCTION", "LOAD", "REPLACE", content["value"] + b"\n")),
            ]
        else:
            found = key_mutations(key, content)
        for kind, command in found:
            kinds.setdefault(kind, []).append((max(database, 0), command))
    kind = random.choice(sorted(kinds))
    database, command = random.choice(kinds[kind])
    server.client.pipeline([("SELECT", database), command])
    return f"{kind}: {command!r:.120} in database {database}"
