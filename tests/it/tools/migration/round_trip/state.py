"""The observable state of a server, read by ordinary commands.

A state maps (database, key) to a dictionary with the key's type, expiry and value, and (FUNCTIONS, library) to
one with the library's code. It leaves out what depends on the clock or the implementation: idle times, encodings,
and the order of unordered collections.
"""

from resp import Failure, pairs

DATABASES = range(16)
FUNCTIONS = -1


def read_plain(reply):
    return {"value": reply}


def read_set(reply):
    return {"value": sorted(reply)}


def read_hash(reply):
    return {"value": pairs(reply)}


def read_sorted_set(reply):
    # Servers print the same double with different digits.
    return {"value": [(member, float(score)) for member, score in pairs(reply).items()]}


def read_group(group):
    consumers = map(pairs, group[b"consumers"])
    return {
        "last-delivered-id": group[b"last-delivered-id"],
        "entries-read": group[b"entries-read"],
        "pending": {entry[0]: {"owner": entry[1], "deliveries": entry[3]} for entry in group[b"pending"]},
        "consumers": {each[b"name"]: [entry[0] for entry in each[b"pending"]] for each in consumers},
    }


def read_stream(reply):
    stream = pairs(reply)
    counters = ("length", "last-generated-id", "entries-added", "max-deleted-entry-id")
    return {
        "value": stream[b"entries"],
        **{name: stream[name.encode()] for name in counters},
        "groups": {group[b"name"]: read_group(group) for group in map(pairs, stream[b"groups"])},
    }


# By type: the words before the key, the words after it, and what interprets the reply.
READERS = {
    "string": (["GET"], [], read_plain),
    "list": (["LRANGE"], [0, -1], read_plain),
    "set": (["SMEMBERS"], [], read_set),
    "hash": (["HGETALL"], [], read_hash),
    "zset": (["ZRANGE"], [0, -1, "WITHSCORES"], read_sorted_set),
    "stream": (["XINFO", "STREAM"], ["FULL", "COUNT", 0], read_stream),
}


def ask_each(client, places, command):
    """Pipelines `command(place)` for each (database, key), in that database. Yields places and replies."""
    commands, positions, selected = [], [], None
    for place in places:
        if place[0] != selected:
            selected = place[0]
            commands.append(("SELECT", selected))
        positions.append(len(commands))
        commands.append(command(place))
    replies = client.pipeline(commands)
    return zip(places, (replies[position] for position in positions), strict=True)


def read_keys(client, field_expiry):
    listed = ask_each(client, [(database,) for database in DATABASES], lambda _: ("KEYS", "*"))
    places = sorted((database, key) for (database,), keys in listed for key in keys)
    state = {place: {"type": kind.decode()} for place, kind in ask_each(client, places, lambda at: ("TYPE", at[1]))}
    if len(state) != len(places):
        raise Failure("KEYS lists a key twice")
    for place, expiry in ask_each(client, places, lambda at: ("PEXPIRETIME", at[1])):
        state[place]["expiry"] = expiry

    def value_command(place):
        before, after, _ = READERS[state[place]["type"]]
        return (*before, place[1], *after)

    for place, reply in ask_each(client, places, value_command):
        state[place] |= READERS[state[place]["type"]][2](reply)

    def expiry_command(place):
        fields = state[place]["value"]
        return ("HPEXPIRETIME", place[1], "FIELDS", len(fields), *fields)

    hashes = [place for place in places if state[place]["type"] == "hash"]
    for place in hashes:
        state[place]["field-expiry"] = {}
    for place, times in ask_each(client, hashes if field_expiry else [], expiry_command):
        fields = zip(state[place]["value"], times, strict=True)
        state[place]["field-expiry"] = {field: time for field, time in fields if time != -1}
    return state


def drop_cached_cardinalities(client, state):
    """A HyperLogLog's header caches its cardinality. A server may keep or drop that, but a valid one must be right."""
    places = [at for at, content in state.items() if content["type"] == "string" and content["value"][:4] == b"HYLL"]
    # With several keys, PFCOUNT neither reads nor writes the cache.
    for place, count in ask_each(client, places, lambda at: ("PFCOUNT", at[1], at[1])):
        value = state[place]["value"]
        cached = int.from_bytes(value[8:16], "little", signed=True)
        if cached >= 0 and cached != count:
            raise Failure(f"{place} caches the cardinality {cached}, but has {count}")
        state[place]["value"] = value[:8] + value[16:]


def read_state(server):
    client = server.client
    field_expiry = client.call("COMMAND", "INFO", "HPEXPIRETIME") != [None]
    state = read_keys(client, field_expiry)
    drop_cached_cardinalities(client, state)
    for library in map(pairs, client.call("FUNCTION", "LIST", "WITHCODE")):
        functions = {each[b"name"]: sorted(each[b"flags"]) for each in map(pairs, library[b"functions"])}
        state[FUNCTIONS, library[b"library_name"]] = {
            "type": "library",
            "value": library[b"library_code"],
            "functions": functions,
        }
    return state


def describe(expected, found):
    """The path to the first difference between two unequal values, and both sides there."""
    if isinstance(expected, list) and isinstance(found, list):
        expected, found = dict(enumerate(expected)), dict(enumerate(found))
    if isinstance(expected, dict) and isinstance(found, dict):
        for name in [*expected, *found]:
            if name not in found:
                return f"[{name!r:.60}] is missing, expected {expected[name]!r:.160}"
            if name not in expected:
                return f"[{name!r:.60}] is unexpected: {found[name]!r:.160}"
            if expected[name] != found[name]:
                return f"[{name!r:.60}]{describe(expected[name], found[name])}"
    return f" is {found!r:.160}, expected {expected!r:.160}"


def expect_state(expected, server):
    found = read_state(server)
    if found != expected:
        count = sum(expected.get(place) != found.get(place) for place in {*expected, *found})
        raise Failure(f"{count} of {len(expected)} keys differ, first [database, key]: {describe(expected, found)}")


def expect_variety(state, field_expiry):
    """Guards against a workload that leaves too little to prove anything."""
    values = state.values()
    groups = [group for value in values for group in value.get("groups", {}).values()]
    present = {kind: any(value["type"] == kind for value in values) for kind in [*READERS, "library"]} | {
        "second database": len({database for database, _ in state} - {FUNCTIONS}) > 1,
        "key expiry": any(value.get("expiry", -1) > 0 for value in values),
        "field expiry": not field_expiry or any(value.get("field-expiry") for value in values),
        "empty stream": any(value.get("length") == 0 for value in values),
        "pending entry": any(group["pending"] for group in groups),
    }
    if missing := [name for name, there in present.items() if not there]:
        raise Failure(f"the workload left no {', no '.join(missing)}")
