"""Random write commands of all types. Each generator returns a few commands that belong together."""

# Expiries that must survive lie in the year 2100, or at least eleven days ahead.
FAR_MS = 4_102_444_800_000
FAR_SECONDS = 1_000_000
# An expiry that is renewed within its transaction, and has passed when the AOF is read.
SHORT_MS = 50

DATABASES = (0, 0, 0, 1, 9, 15)
# These keys take any type.
ODD_KEYS = (b"", b"\x00\xff\r\n", b"12", 'ü {tag} "*\\'.encode(), b"k" * 300)
# The edges of the integer encodings, and strings that only look like integers.
INTEGERS = [sign * 2**bits + step for bits in (0, 7, 12, 15, 23, 31) for sign in (1, -1) for step in (-1, 0)]
INTEGERS += [2**63 - 1, -(2**63)]
NEAR_INTEGERS = ("007", "-0", "+1", " 1", "1.0", "1e3", 2**63, -(2**63) - 1)
WORDS = (b"", b"a", b"b", b"c", b"\x00", b"\xff\xfe", b"\r\n", b'"\\', "ü€😀".encode(), b"\xed\xa0\x80")
SCORES = ("inf", "-inf", "0", "-0", "0.1", "-1.5", "3", "5e-324", "2.2250738585072014e-308", "1e22", "1e23")
SCORES += ("1.7976931348623157e308", "9007199254740993", "-9223372036854775808", "0.30000000000000004")
GROUPS = (b"group", b"\xff\x00", b"")
CONSUMERS = (b"alice", b"bob", b"", b"\xfe\n")
KINDS = ("string", "counter", "bitmap", "hll", "geo", "list", "set", "zset", "hash", "stream")

SCRIPT = "redis.call('RPUSH', KEYS[1], ARGV[1]); redis.call('SPOP', KEYS[2]); return redis.call('INCR', KEYS[3])"
LIBRARY = """#!lua name={name}
-- version {version}: ü "quoted" \\
redis.register_function('{name}_put', function(keys, args) return redis.call('HSET', keys[1], args[1], {version}) end)
redis.register_function{{function_name='{name}_get', callback=function() return {version} end, flags={{'no-writes'}}}}
"""


class Commands:
    def __init__(self, random, field_expiry, keys_per_kind, first_id):
        self.random, self.keys_per_kind = random, keys_per_kind
        self.field_expiry = field_expiry
        self.last_id = first_id
        self.database = 0

    def pick(self, *options):
        return self.random.choice(options)

    def number(self, low, high):
        return self.random.randint(low, high)

    def several(self, make, most=5):
        return [make() for _ in range(self.number(1, most))]

    def several_pairs(self, first, second):
        return [word for _ in range(self.number(1, 5)) for word in (first(), second())]

    def key(self, kind):
        # Other string commands would corrupt a HyperLogLog, and geo commands need geohashes as scores.
        if kind not in ("hll", "geo") and self.random.random() < 0.08:
            return self.pick(*ODD_KEYS)
        return f"{kind}:{self.random.randrange(self.keys_per_kind)}"

    def member(self):
        return self.random.choice(self.pick(WORDS, WORDS, INTEGERS, NEAR_INTEGERS))

    def value(self):
        roll = self.random.random()
        if roll < 0.03:
            return self.random.randbytes(self.number(1, 4)) * self.number(20, 80)  # LZF compresses it.
        if roll < 0.2:
            return self.random.randbytes(self.pick(1, 5, 20, 44, 45, 63, 64, 65))
        return self.member()

    def score(self):
        return self.pick(self.pick(*SCORES), self.number(-9, 9), repr(self.random.uniform(-1e6, 1e6)))

    def far(self):
        return FAR_MS + self.number(0, 10**9)

    def expiry_option(self):
        seconds = FAR_SECONDS + self.number(0, 1000)
        return self.pick(("EX", seconds), ("PX", seconds * 1001), ("PXAT", self.far()), ("EXAT", self.far() // 1000))

    def strings(self):
        key, counter, value = self.key("string"), self.key("counter"), self.value()
        return self.pick(
            [("SET", key, value, *self.pick((), ("NX",), ("XX", "GET"), ("KEEPTTL",), self.expiry_option()))],
            [("MSET", *self.several_pairs(lambda: self.key("string"), self.value))],
            [("SETEX", key, FAR_SECONDS, value)],
            [("APPEND", key, value)],
            [("SETRANGE", key, self.number(0, 80), value)],
            [("GETEX", key, *self.pick(("PERSIST",), self.expiry_option()))],
            [self.pick(("GETDEL", key), ("GETSET", key, value), ("SETNX", key, value))],
            [(self.pick("INCRBY", "DECRBY"), counter, self.pick(*INTEGERS))],
            [("INCRBYFLOAT", counter, self.pick("0.1", "-2.5", "1e3"))],
        )

    def bitmaps(self):
        key, other, offset = self.key("bitmap"), self.key("bitmap"), self.number(0, 2000)
        return self.pick(
            [("SETBIT", key, offset, self.number(0, 1))],
            [("BITFIELD", key, "OVERFLOW", self.pick("WRAP", "SAT"), "INCRBY", "i13", offset, self.number(0, 9999))],
            [("BITOP", self.pick("AND", "OR", "XOR"), key, other, self.key("string"))],
            [("BITOP", "NOT", key, other)],
        )

    def hyperloglogs(self):
        key = self.key("hll")
        add = ("PFADD", key, *self.several(self.value, 20))
        return self.pick([add], [add], [add, ("PFCOUNT", key)], [("PFMERGE", key, self.key("hll"))])

    def places(self):
        key, uniform = self.key("geo"), self.random.uniform
        add = ("GEOADD", key, uniform(-180, 180), uniform(-85, 85), self.member())
        search = ("GEOSEARCHSTORE", self.key("geo"), key, "FROMLONLAT", 0, 0, "BYRADIUS", 9000, "km")
        return self.pick([add], [add], [add, search])

    def lists(self):
        key, other, side = self.key("list"), self.key("list"), self.pick("LEFT", "RIGHT")
        push = (self.pick("LPUSH", "RPUSH"), key, *self.several(self.value, 8))
        change = self.pick(
            (self.pick("LPOP", "RPOP"), key, self.number(1, 4)),
            ("LSET", key, self.number(-2, 2), self.value()),
            ("LINSERT", key, self.pick("BEFORE", "AFTER"), push[-1], self.value()),
            ("LREM", key, self.number(-1, 1), self.member()),
            ("LTRIM", key, self.number(0, 2), self.number(-3, -1)),
            ("LMOVE", key, other, side, self.pick("LEFT", "RIGHT")),
            ("LMPOP", 2, other, key, side, "COUNT", 2),
            ("BLMOVE", key, other, side, "LEFT", 0.001),
            ("SORT", key, "BY", "nosort", "LIMIT", 0, 9, "GET", "#", "GET", "string:*", "STORE", other),
            ("SORT", self.pick(key, self.key("set")), "ALPHA", "LIMIT", 0, 9, "STORE", other),
        )
        return [push, change]

    def sets(self):
        key, other = self.key("set"), self.key("set")
        add = ("SADD", key, *self.several(self.pick(self.value, lambda: self.pick(*INTEGERS)), 8))
        change = self.pick(
            ("SREM", key, *self.several(self.member)),
            ("SPOP", key, *self.pick((), (2,))),
            ("SMOVE", key, other, add[-1]),
            (self.pick("SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"), self.key("set"), key, other),
        )
        return [add, change]

    def sorted_sets(self):
        key, other, result = self.key("zset"), self.key("zset"), self.key("zset")
        add = ("ZADD", key, *self.pick((), (), ("NX",), ("GT", "CH")), *self.several_pairs(self.score, self.value))
        change = self.pick(
            ("ZINCRBY", key, self.score(), self.member()),
            ("ZREM", key, self.member()),
            (self.pick("ZPOPMIN", "ZPOPMAX"), key),
            ("ZMPOP", 2, other, key, "MAX"),
            ("ZREMRANGEBYRANK", key, 1, 2),
            ("ZREMRANGEBYSCORE", key, "(0", 5),
            ("ZRANGESTORE", result, key, 0, self.number(0, 6)),
            ("ZDIFFSTORE", result, 2, key, other),
            (self.pick("ZUNIONSTORE", "ZINTERSTORE"), result, 2, key, other, "AGGREGATE", self.pick("SUM", "MIN")),
        )
        return [add, change]

    def hashes(self):
        key = self.key("hash")
        put = ("HSET", key, *self.several_pairs(self.member, self.value))
        change = self.pick(
            ("HSETNX", key, self.value(), self.value()),
            ("HDEL", key, *self.several(self.member)),
            ("HINCRBY", key, "count", self.pick(*INTEGERS)),
            ("HINCRBYFLOAT", key, "share", self.pick("0.1", "-2.5")),
        )
        return [put, change]

    def field_expiries(self):
        key, field = self.key("hash"), self.member()
        fields = ("FIELDS", 2, field, "other")
        put = ("HSET", key, field, self.value(), "other", self.value())
        renewal = self.pick(("HPERSIST", key, *fields), ("HPEXPIREAT", key, self.far(), *fields))
        return self.pick(
            [put, ("HPEXPIREAT", key, self.far(), *self.pick((), ("NX",), ("GT",), ("LT",)), *fields)],
            [put, ("HEXPIRE", key, FAR_SECONDS, *fields)],
            [("HSETEX", key, *self.expiry_option(), "FIELDS", 1, field, self.value())],
            [("HGETEX", key, *self.pick(("PERSIST",), self.expiry_option()), *fields)],
            [("HPERSIST", key, *fields)],
            [("HPEXPIREAT", key, 1, *fields)],
            [("MULTI",), put, ("HPEXPIRE", key, SHORT_MS, *fields), renewal, ("EXEC",)],
        )

    def entry(self, key, *options):
        self.last_id += self.number(1, 3)
        entry_id = f"{self.last_id}-{self.pick(0, 0, 0, 7, '*')}"
        fields = self.pick(("field", self.value()), self.several_pairs(self.member, self.value))
        return ("XADD", key, *options, entry_id, *fields)

    def streams(self):
        key = self.key("stream")
        adds = self.several(lambda: self.entry(key))
        change = self.pick(
            ("XDEL", key, self.pick(*adds)[2].replace("*", "0")),
            ("XDEL", key, adds[0][2].replace("*", "0"), adds[-1][2].replace("*", "0")),
            ("XTRIM", key, "MAXLEN", self.pick("=", "~"), self.number(0, 8)),
            ("XTRIM", key, "MINID", self.last_id - self.number(0, 40)),
            self.entry(key, "MAXLEN", self.number(0, 9)),
            ("XSETID", key, f"{self.last_id}-99"),
            ("XADD", "stream:clock", "*", "field", self.value()),
        )
        return [*adds, change]

    def groups(self):
        key, group, consumer = self.key("stream"), self.pick(*GROUPS), self.pick(*CONSUMERS)
        start = self.pick((0,), (0,), ("$",), (0, "ENTRIESREAD", 0))
        create = ("XGROUP", "CREATE", key, group, start[0], "MKSTREAM", *start[1:])
        adds = self.several(lambda: self.entry(key), 3)
        entry_id, heir = self.pick(*adds)[2].replace("*", "0"), self.pick(*CONSUMERS)
        options = self.pick((), (), ("COUNT", 2), ("NOACK",))
        read = ("XREADGROUP", "GROUP", group, consumer, *options, "STREAMS", key, ">")
        change = self.pick(
            ("XACK", key, group, entry_id),
            ("XDEL", key, entry_id),
            ("XCLAIM", key, group, heir, 0, entry_id, *self.pick((), ("JUSTID",), ("RETRYCOUNT", 300), ("FORCE",))),
            ("XAUTOCLAIM", key, group, heir, 0, 0, "COUNT", 2),
            ("XREADGROUP", "GROUP", group, consumer, "STREAMS", key, 0),
            ("XGROUP", self.pick("CREATECONSUMER", "DELCONSUMER"), key, group, heir),
            ("XGROUP", "SETID", key, group, self.pick(0, "$", entry_id)),
            ("XGROUP", "DESTROY", key, self.pick(*GROUPS)),
        )
        return [create, *adds, read, change]

    def expiries(self):
        key = self.key(self.pick(*KINDS))
        renewal = self.pick(("PERSIST", key), ("PEXPIREAT", key, self.far()))
        return self.pick(
            [("PEXPIREAT", key, self.far(), *self.pick((), ("NX",), ("GT",), ("LT",)))],
            [("EXPIRE", key, FAR_SECONDS)],
            [self.pick(("PERSIST", key), ("EXPIREAT", key, 1))],
            [("MULTI",), ("PEXPIRE", key, SHORT_MS), renewal, ("EXEC",)],
        )

    def keyspace(self):
        kind, database = self.pick(*KINDS), self.pick(*DATABASES)
        key, other = self.key(kind), self.key(kind)
        return self.pick(
            [(self.pick("RENAME", "RENAMENX"), key, other)],
            [("COPY", key, other, "DB", database, "REPLACE")],
            [("MOVE", key, database)],
            [(self.pick("DEL", "UNLINK"), key, other)],
        )

    def databases(self):
        roll = self.random.random()
        if roll < 0.1:
            return [("SWAPDB", self.pick(*DATABASES), self.pick(*DATABASES, 4))]
        if roll < 0.15:
            return [("SELECT", self.pick(1, 4, 9)), ("FLUSHDB",), ("SELECT", self.database)]
        self.database = self.pick(*DATABASES)
        return [("SELECT", self.database)]

    def transaction(self):
        parts = self.several(lambda: self.pick(self.strings, self.lists, self.sets, self.groups, self.databases)(), 3)
        return [("MULTI",), *(command for part in parts for command in part), ("EXEC",)]

    def library(self, name):
        return ("FUNCTION", "LOAD", "REPLACE", LIBRARY.format(name=name, version=self.number(0, 999)))

    def scripts(self):
        name = self.pick("first", "second", "third")
        return self.pick(
            [("EVAL", SCRIPT, 3, self.key("list"), self.key("set"), self.key("counter"), self.value())],
            [self.library(name), ("FCALL", f"{name}_put", 1, self.key("hash"), self.member())],
            [("FUNCTION", "DELETE", name)],
        )

    def specimens(self, prefix):
        """What chance might miss or delete: every type, the large encodings, and the corners of streams."""
        count, stream = self.number(130, 150), f"{prefix}:stream"
        fields = [word for at in range(count) for word in (f"f{at}", self.value())]
        commands = [
            ("SELECT", 7),
            ("SET", f"{prefix}:string", self.random.randbytes(self.number(16_380, 16_390)), "PXAT", self.far()),
            ("SET", b"", self.value()),
            ("RPUSH", f"{prefix}:list", *fields[:count], b"x" * 9000, *fields[count:]),
            ("SADD", f"{prefix}:set", *fields),
            ("SADD", f"{prefix}:integers", *self.random.sample(range(-(2**40), 2**40), self.pick(count, 513))),
            ("ZADD", f"{prefix}:zset", *(word for at in range(count) for word in (self.score(), at))),
            ("HSET", f"{prefix}:hash", *fields, "long", b"v" * 65),
            ("PFADD", f"{prefix}:hll", *range(self.pick(count, 2000))),
            ("SELECT", 8),
            ("XGROUP", "CREATE", f"{prefix}:empty", "group", "$", "MKSTREAM"),
            self.entry(f"{prefix}:emptied", "MAXLEN", 0),
            *(self.entry(stream) for _ in range(105)),
            ("XGROUP", "CREATE", stream, "group", 0),
            ("XREADGROUP", "GROUP", "group", "reader", "COUNT", 5, "STREAMS", stream, ">"),
            ("XGROUP", "CREATECONSUMER", stream, "group", "idle"),
            ("XTRIM", stream, "MAXLEN", 103),
            self.library("always"),
        ]
        if self.field_expiry:
            commands += [("SELECT", 7), ("HPEXPIREAT", f"{prefix}:hash", self.far(), "FIELDS", 2, "f0", "long")]
        return [*commands, ("SELECT", self.database)]

    def batch(self, count):
        """At least `count` random commands."""
        generators = [self.strings, self.lists, self.sets, self.sorted_sets, self.hashes, self.expiries] * 2
        generators += [self.bitmaps, self.hyperloglogs, self.places, self.streams, self.groups, self.keyspace]
        generators += [self.databases, self.databases, self.transaction, self.scripts]
        generators += [self.field_expiries] * (2 if self.field_expiry else 0)
        commands = [("SELECT", self.database)]
        while len(commands) < count:
            commands += self.random.choice(generators)()
        return commands
