"""The writes in the fixtures. Each TTL ends during the run or centuries later.

With several shards, release 826ef0a has two bugs: WATCH of an absent key depends on thread timing,
and a command that names a key twice in a transaction or script damages the next incremental
checkpoint. `avoid_shard_bugs` leaves out both.
"""

import json
import random
import re
import time
from typing import Any

from server import HOST, Client, wait_for

YEAR_2500_MS = 16725225600000
CENTURIES_S = 15000000000

# %s, %l, %e, %h and %z are keys by type, %k any key, %v a value, %n a small integer.
WRITES = f"""SET %s %v; SET %s %v NX GET; SET %s %v XX KEEPTTL; SET %s %v PXAT {YEAR_2500_MS};
SETNX %s %v; SETEX %s {CENTURIES_S} %v; PSETEX %s 1 %v; GETSET %s %v; GETDEL %s; GETEX %s PERSIST;
GETEX %s EX {CENTURIES_S}; GETEX %s PXAT 1; MSET %s %v %s %v; MSETNX %s %v %s %v; APPEND %s %v;
SETRANGE %s %n %v; INCR %s; DECR %s; INCRBY %s %n; DECRBY %s %n; INCRBYFLOAT %s 0.1; SETBIT %s %n 1;
BITFIELD %s SET u8 %n 7 INCRBY i5 3 %n; BITOP AND %s %s %s; BITOP OR %s %s; BITOP XOR %s %s;
BITOP NOT %s %s; DEL %k %k; UNLINK %k; RENAME %k %k; RENAMENX %k %k; COPY %k %k REPLACE;
COPY %k %k DB 1; MOVE %k 1; EXPIRE %k {CENTURIES_S} NX; PEXPIRE %k %n; EXPIREAT %k {CENTURIES_S} GT;
PEXPIREAT %k {YEAR_2500_MS} LT; PERSIST %k; SORT %k ALPHA DESC STORE %l; SORT %k STORE %l;
SORT %k BY none DESC LIMIT %n %n GET # STORE %l; LPUSH %l %v %v; RPUSH %l %v %v %v; LPUSHX %l %v;
RPUSHX %l %v; LPOP %l; RPOP %l %n; LMPOP 2 %l %l LEFT; LSET %l %n %v; LINSERT %l AFTER %v %v;
LREM %l %n %v; LTRIM %l %n %n; LMOVE %l %l LEFT RIGHT; RPOPLPUSH %l %l; SADD %e %v %v %v;
SADD %e %n %n; SREM %e %v; SPOP %e; SPOP %e %n; SMOVE %e %e %v; SINTERSTORE %e %e %e;
SUNIONSTORE %e %e %e; SDIFFSTORE %e %e %e; HSET %h %v %v; HMSET %h %v %v %v %v; HSETNX %h %v %v;
HDEL %h %v; HINCRBY %h %v %n; HINCRBYFLOAT %h %v 1e-3; ZADD %z %n %v -inf %v; ZADD %z GT CH %n %v;
ZINCRBY %z 0.3 %v; ZREM %z %v; ZPOPMIN %z; ZPOPMAX %z %n; ZMPOP 2 %z %z MAX; ZDIFFSTORE %z 2 %z %z;
ZUNIONSTORE %z 2 %z %e WEIGHTS %n 0.5; ZINTERSTORE %z 2 %z %z AGGREGATE MAX; PING; SRANDMEMBER %e;
ZRANGESTORE %z %z %n %n REV; ZREMRANGEBYRANK %z %n %n; ZREMRANGEBYSCORE %z %n (%n;
ZREMRANGEBYLEX %z [a (c""".split(";")
# Arguments of the server, which `renamed_command` needs.
RENAME = ["--rename-command", "STRLEN", "LENGTH"]
VALUES = ["a", "b", "c", "0", "1", "-7", "007", "70000", "1.5", "w" * 70]


def sequence(pattern: str, count: int) -> str:
    return " ".join(pattern.replace("#", str(number)) for number in range(count))


def repeats_a_key(line: str, prefix: str) -> bool:
    keys = [word for word in line.split() if word.startswith(prefix)]
    return len(set(keys)) < len(keys)


def random_writes(client: Client, prefix: str, avoid_shard_bugs: bool) -> None:
    """Every write command of the first release in random order, some in watched transactions."""
    rng = random.Random(prefix)

    def fill(match: re.Match[str]) -> str:
        kind = rng.choice("slehz") if match[1] == "k" else match[1]
        if kind in "vn":
            return rng.choice(VALUES) if kind == "v" else str(rng.randint(-2, 4))
        return f"{prefix}:{start}:{kind}{rng.randrange(2)}"

    writes = rng.sample(WRITES, len(WRITES))
    for start in range(0, len(writes), 24):
        lines = ["SET %s %v; RPUSH %l a %v %v; SADD %e 1 %v %v; HSET %h a %v; ZADD %z %n %v 1 a"] * 3
        lines = [re.sub("%(.)", fill, line) for line in lines]
        for at in range(start, min(start + 24, len(writes)), 4):
            key, *group = (re.sub("%(.)", fill, line) for line in ["%k", *writes[at : at + 4]])
            plain, queued = group[:2], group[2:]
            if avoid_shard_bugs:
                plain += [line for line in queued if repeats_a_key(line, prefix)]
                queued = [line for line in queued if not repeats_a_key(line, prefix)]
                # A key that always exists, and changes in one transaction out of four.
                key = f"{prefix}:watched"
                lines.append(f"INCR {key}")
                if at % 16 == 0:
                    plain.append(f"INCR {key}")
            lines += [f"WATCH {key}", *plain, "MULTI", *queued, f"RPUSH {prefix} {at}", "EXEC"]
        client.pipeline(";".join(lines))


def encodings(client: Client, p: str) -> None:
    """Large encodings, binary data, and several databases."""
    client.call("MSET", f"{p}\0\xff\r\n", "".join(map(chr, range(256))), "", "")
    client.run(f"""RPUSH {p}list {sequence("element-number-#", 520)}; SADD {p}ints {sequence("#", 520)};
        SADD {p}set {sequence("m#", 140)}; HSET {p}hash {sequence("f# #", 520)};
        ZADD {p}zset {sequence("#.5 m#", 140)}; SPOP {p}ints 500; SPOP {p}set 5; HDEL {p}hash f3;
        ZPOPMIN {p}zset 3; SELECT 14; SET flushed 1; FLUSHDB; SET {p}kept 1; SELECT 0""")
    for key in ("list", "ints", "hash", "zset"):
        client.call("RESTORE", f"{p}restored:{key}", "0", client.call("DUMP", p + key))


def oversized(client: Client) -> None:
    """A key and a value that each exceed a checkpoint row. From 1286908 on, three log entries."""
    client.call("MSET", "k" * 70000, "long key", "long value", "v" * 2700000 + "end")


def large_collections(client: Client, p: str) -> None:
    """A value of each type above 128 KiB, which a snapshot writes in parts from 826ef0a on."""
    item = "#" + "p" * 12000
    client.run(f"""RPUSH {p}list {sequence(item, 12)}; SADD {p}set {sequence(item, 12)};
        HSET {p}hash {sequence(f"f# {item}", 12)}; ZADD {p}zset {sequence(f"# {item}", 12)};
        HPEXPIREAT {p}hash {YEAR_2500_MS} FIELDS 1 f3;
        {sequence(f"XADD {p}stream 1-# f {item};", 12)} XGROUP CREATE {p}stream g 0;
        XREADGROUP GROUP g one COUNT 2 STREAMS {p}stream >""")


def large_document(client: Client, p: str) -> None:
    """Above 256 KiB, so a snapshot writes it in parts and a move needs several patches. Its array and its
    object are trees of pages."""
    items = [{"id": number, "text": "t" * 1500} for number in range(150)]
    names = {f"n{number}": "v" * 500 for number in range(150)}
    client.call("JSON.SET", f"{p}document", "$", json.dumps({"count": 0, "items": items, "names": names}))


def large_filter(client: Client, p: str) -> None:
    """As large, with few bits set, so that it compresses."""
    client.run(f"BF.RESERVE {p}filter 0.01 220000; BF.MADD {p}filter {sequence('i#', 10)}")


def change_large_values(client: Client, p: str, step: int) -> None:
    """Follows `large_collections`, `large_document` and `large_filter`."""
    client.run(f"""JSON.NUMINCRBY {p}document $.count 1; JSON.ARRINSERT {p}document $.items 70 {step};
        JSON.DEL {p}document $.names.n{step}; JSON.SET {p}document $.names.new{step} [{step}];
        BF.ADD {p}filter new{step}; LSET {p}list 5 {step}; SADD {p}set {step}; HSET {p}hash f5 {step};
        ZINCRBY {p}zset 1 new; XADD {p}stream 2-{step} f v""")


def changed_results(client: Client, p: str, avoid_shard_bugs: bool) -> None:
    """Each command whose result differs between releases (src/base/legacy/mod.rs)."""
    client.pipeline(f"""SADD {p}pop {sequence("#", 30)}; MULTI; PING; SPOP {p}pop 9; EXEC;
        SET {p}text abc; BITOP XOR {p}xor {p}text; SET {p}text new IFEQ abc; RPUSH {p}ids 2 1;
        SORT {p}ids BY w* STORE {p}by; SORT {p}ids GET w STORE {p}get; SADD {p}dup {"a " * 130};
        RPUSH {p}lset {"x" * 5000}; LSET {p}lset 0 {"y" * 5000};
        RPUSH {p}lmove a {"x" * 5000} {"y" * 5000}; RPOP {p}lmove; RPOPLPUSH {p}lmove {p}lmove""")
    for size in (5, 90):
        members = " ".join(f"{number * 37 % 11} {number}" for number in range(size))
        client.run(f"""ZADD {p}lex{size} {members}; ZRANGESTORE {p}range{size} {p}lex{size} [3 + BYLEX;
            ZREMRANGEBYLEX {p}lex{size} [1 (4""")
    payloads = {"rdb": "\0\1v\t\0A\xfa\x9f~M\xbe\xe9\x7f", "image": "\0\1\0\0\0v\1Q\x1c\x90^\x96"}
    for name, payload in payloads.items():
        client.send("RESTORE", p + name, "0", payload)
        client.read()

    def commit(name: str) -> str:
        return f"MULTI; SET {p}committed:{name} 1; EXEC"

    client.run(f"""WATCH {p}ids; LTRIM {p}ids 0 -1; {commit("ltrim")};
        WATCH {p}text; GETEX {p}text PERSIST; {commit("getex")};
        SELECT 2; SET {p}swap 1; SWAPDB 2 3; SELECT 3; WATCH {p}swap; {commit("swapdb")}; SELECT 0;
        SET {p}expired 1 PX 1""")
    if avoid_shard_bugs:
        return
    time.sleep(0.5)
    client.run(f"WATCH {p}expired; {commit('expired')}")
    # Expired but not yet removed, in a slot with a newer tombstone. Active expiry may win a try.
    for attempt in range(4):
        client.pipeline(f"SET {{{p}}}due 1 PX 1; SET {{{p}}}other 1; DEL {{{p}}}other")
        time.sleep(0.003)
        client.pipeline(f"WATCH {{{p}}}due; {commit(f'due{attempt}')}")


def version_1_features(client: Client, p: str) -> None:
    """What release 1286908 added."""
    client.run(f"""PFADD {p}hll a b c; PFADD {p}hll2 d; PFMERGE {p}hll {p}hll2;
        GEOADD {p}geo 13.4 52.5 berlin 2.35 48.85 paris;
        GEOSEARCHSTORE {p}near {p}geo FROMMEMBER paris BYRADIUS 10 km;
        HSET {p}ttl a 1 b 2 c 3 d 4; HPEXPIREAT {p}ttl {YEAR_2500_MS} FIELDS 1 a;
        HPEXPIRE {p}ttl 1 FIELDS 1 b; HGETDEL {p}ttl FIELDS 1 c;
        HSETEX {p}ttl EX {CENTURIES_S} FIELDS 1 e 5; SET {p}eq 1; DELIFEQ {p}eq 1;
        {sequence(f"XADD {p}x 1-# f v#;", 6)} XADD {p}x * g w; XDEL {p}x 1-1; XTRIM {p}x MAXLEN 5;
        XGROUP CREATE {p}x g 0; XREADGROUP GROUP g one COUNT 4 STREAMS {p}x >; XACK {p}x g 1-2;
        XCLAIM {p}x g two 0 1-3; XACKDEL {p}x g IDS 1 1-4; BLPOP {p}list 0; BZPOPMAX {p}zset 0;
        CONFIG SET hash-max-listpack-entries 300 hll-sparse-max-bytes 10 eventual-databases 15;
        PFADD {p}dense a b c d e f; CONFIG SET hll-sparse-max-bytes 2000;
        ACL SETUSER {p}user on >secret ~{p}* &news +@all -del (~other:* +get)""")
    client.call("SCRIPT", "LOAD", "return 1")
    body = "function(keys) return redis.call('INCR', keys[1]) end"
    client.call("FUNCTION", "LOAD", f"#!lua name={p}lib\nredis.register_function('{p}f', {body})")
    client.run(f"FCALL {p}f 1 {p}calls; AUTH {p}user secret")
    script = "redis.call('SET', KEYS[1], math.random(1e6)) redis.pcall('DEL', KEYS[1])"
    client.call("EVAL", script, "1", f"{p}script")
    client.run("RESET")


def version_2_features(client: Client, p: str) -> None:
    """What release d9f6588 added, but for partitioning."""
    client.run(f"""MSETEX 2 {p}m1 a {p}m2 b NX EX {CENTURIES_S}; SET {p}m1 c IFNE b KEEPTTL;
        SET {p}m3 hello; SET {p}m3 d IFDEQ 9555e8555c62dcfd; DELEX {p}m2 IFEQ b;
        INCREX {p}bounded BYINT 8 EX {CENTURIES_S}; INCREX {p}bounded BYINT 8 UBOUND 10;
        BITOP DIFF {p}diff {p}m1 {p}m3; BITOP ONE {p}one {p}m1 {p}m3; HSETEX {p}nx NX FIELDS 1 f v;
        ZUNIONSTORE {p}counted 2 {p}geo {p}near AGGREGATE COUNT;
        GEOSEARCHSTORE {p}inside {p}geo BYPOLYGON 3 0 45 5 45 2 52;
        CONFIG SET stream-idmp-maxsize 50; XADD {p}y 1-1 f v; XCFGSET {p}y IDMP-DURATION 86400;
        XADD {p}y IDMP producer one * f 1; XADD {p}y IDMP producer one * f 2;
        XADD {p}y IDMPAUTO other * f 3; XIDMPRECORD {p}y producer zero 1-1; XGROUP CREATE {p}y g 0;
        XREADGROUP GROUP g one STREAMS {p}y >; XNACK {p}y g FAIL IDS 1 1-1""")
    publish = "redis.call('PUBLISH', 'news', 'm') server.call('SET', KEYS[1], 1)"
    client.call("EVAL", publish, "1", f"{p}published")
    # Each counts until a limit ends it, so the keys record where the limits took effect.
    count = "local t = {} for i = 1, 1e6 do redis.call('INCR', KEYS[1]) %s end"
    for limit, value, step in [
        ("script-max-memory", "2mb", "t[i] = string.rep('x', 1e5 + i)"),
        ("script-max-work", "5000000", "for j = 1, 1e4 do t[1] = j end"),
    ]:
        before = client.call("CONFIG", "GET", limit)[1]
        client.call("CONFIG", "SET", limit, value)
        client.send("EVAL", count % step, "1", p + limit)
        assert "error" in client.read()
        client.call("CONFIG", "SET", limit, before)


def version_3_features(client: Client, p: str) -> None:
    """What release 826ef0a added, but for partitioning. Follows `encodings`."""
    client.run(f"""CONFIG SET min-durability high pop-redelivery yes keyspace-scope cluster;
        CONFIG SET slot-move-rate 50mb slot-move-pause-max 5000; LPOP {p}list 2; ZPOPMAX {p}zset;
        BLMPOP 0 2 {p}absent {p}list RIGHT; INCRBYFLOAT {p}hex 0x1.8p1;
        CLIENT NO-TOUCH on; APPEND {p}untouched v; CLIENT NO-TOUCH off;
        WITH ONCE {p}expired-receipt 1 INCR {p}once""")
    receipts(client, p)
    # Its first write comes too late for a provisional script, so it is logged twice.
    late = "for i = 1, 2.1e7 do end redis.call('INCR', KEYS[1])"
    client.call("EVAL", late, "1", f"{p}late")


def version_4_features(client: Client, p: str) -> None:
    """What release a270b5b added, but for partitioning. Follows `encodings`."""
    client.run("CONFIG SET ordered-pipelines yes bf-error-rate 0.02 bf-expansion-factor 3 bf-initial-size 4")
    documents(client, p)
    filters(client, p)
    for key in ("document", "paged", "scaled"):
        client.call("RESTORE", f"{p}restored:{key}", "0", client.call("DUMP", p + key))
    client.run(f"""COPY {p}document {p}document DB 1; COPY {p}scaled {p}copy; RENAME {p}copy {p}renamed;
        PEXPIREAT {p}renamed {YEAR_2500_MS}; PEXPIREAT {p}paged {YEAR_2500_MS};
        ACL SETUSER {p}modules on >secret ~* +@json +@bloom -json.del""")
    # The stored text has what a script that writes sees of the keyspace, and of Lua engine 3.
    script = """cjson.decode_array_with_array_mt(true)
        redis.call('SET', KEYS[1], cjson.encode({
            redis.call('KEYS', ARGV[1]), redis.call('SCAN', 0, 'COUNT', 3), redis.call('RANDOMKEY'),
            redis.call('MEMORY', 'USAGE', KEYS[2]), redis.call('MEMORY', 'USAGE', KEYS[3]),
            redis.call('OBJECT', 'ENCODING', KEYS[4]), redis.call('JSON.ARRLEN', KEYS[3]), cjson.decode('[]')}))"""
    client.call("EVAL", script, "4", f"{p}seen", f"{p}hash", f"{p}paged", f"{p}untouched", f"{p}restored:*")
    watch_over_a_flush(client, p)


def documents(client: Client, p: str) -> None:
    """Every JSON write command, on every kind of value and path."""
    numbers = [0, -1, 300, 70000, 2**63 - 1, -(2**63), 2**64 - 1, 1.0, 0.1, -1e300]
    texts = ["", 'é😀"\\\n\0', "s" * 300]
    value = {"z": None, "on": True, "numbers": numbers, "texts": texts, "ü": {}, "n": 2, "s": "a", "list": []}
    client.call("JSON.SET", f"{p}document", "$", json.dumps(value, ensure_ascii=False).encode().decode("latin-1"))
    d = f"{p}document"
    client.run(f"""JSON.SET {d} $.new {{"a":{{"n":1}},"b":[1],"c":3,"d":4,"e":5}} NX; JSON.SET {d} .s "b" XX;
        JSON.NUMINCRBY {d} $..n 1; JSON.NUMMULTBY {d} .n 1.5; JSON.NUMPOWBY {d} $.new.a.n 3; JSON.TOGGLE {d} $.on;
        JSON.STRAPPEND {d} $.texts[?(@=~"^s")] "!"; JSON.ARRAPPEND {d} $.list 1 2 3 4 5 [6];
        JSON.ARRINSERT {d} $.list -1 false; JSON.ARRPOP {d} $.list 1; JSON.ARRTRIM {d} $.list 1 -1;
        JSON.DEL {d} $.list[?(@==4)]; JSON.FORGET {d} .new.c; JSON.CLEAR {d} $.new.b;
        JSON.MERGE {d} $.new {{"d":null,"f":{{"g":1}}}}; JSON.MSET {p}scalar $ 7 {d} $.new.e "e";
        JSON.SET {p}rounded $ [0.1,2.7] FPHA FP16; JSON.SET {p}deep $ {"[" * 127}{"]" * 127};
        JSON.SET {p}paged $ [{",".join(f'"{number}{"p" * 60}"' for number in range(100))}];
        JSON.DEL {p}paged $[10:40:3]; JSON.SET {p}deleted $ 1; JSON.DEL {p}deleted""")
    client.pipeline(f"JSON.MSET {p}scalar $ 8 {d} $.absent.child 1")  # Fails, and changes nothing.


def filter_chunks(client: Client, key: str) -> list[tuple[int, list[Any]]]:
    """Each cursor of BF.SCANDUMP with its reply, but for the last reply, which is empty."""
    chunks, cursor = [], 0
    while (reply := client.call("BF.SCANDUMP", key, str(cursor)))[0]:
        chunks.append((cursor, reply))
        cursor = reply[0]
    return chunks


def filters(client: Client, p: str) -> None:
    """Every write command of Bloom filters: an empty one, a full one, and some with several layers."""
    client.run(f"""BF.RESERVE {p}empty 0.001 50; BF.ADD {p}default a; BF.MADD {p}default {sequence("i#", 8)};
        BF.RESERVE {p}scaled 0.01 4 EXPANSION 2; BF.MADD {p}scaled {sequence("i#", 40)};
        BF.INSERT {p}full CAPACITY 3 ERROR 0.001 NONSCALING ITEMS a b c d""")
    for _, (cursor, chunk) in filter_chunks(client, f"{p}scaled"):
        client.call("BF.LOADCHUNK", f"{p}loaded", str(cursor), chunk)
    client.run(f"BF.INSERT {p}loaded NOCREATE ITEMS more")


def watch_over_a_flush(client: Client, p: str) -> None:
    """The transaction commits only from cluster version 4 on."""
    client.run(f"""SELECT 13; SET flushed 1; WATCH {p}absent; FLUSHDB; SELECT 0;
        MULTI; SET {p}committed:flush 1; EXEC""")


def renamed_command(client: Client) -> None:
    """A script whose log entry has the renames of its node. Needs RENAME."""
    client.call("EVAL", "redis.call('SET', KEYS[1], redis.call('LENGTH', KEYS[2]))", "2", "length", "a_text")


def once_requests(p: str) -> list[str]:
    """A command and a transaction under WITH ONCE. After `receipts`, they are retries."""
    return f"""WITH ONCE {{{p}}}receipt1 600000 INCRBY {{{p}}}balance 5; MULTI; DECR {{{p}}}balance;
        RPUSH {{{p}}}orders 17; WITH ONCE {{{p}}}receipt2 600000 EXEC""".split(";")


def receipts(client: Client, p: str) -> None:
    client.run(";".join(once_requests(p) * 2))
    # WITH ONCE accepts at most 30 days.
    for number in (1, 2):
        client.run(f"PEXPIREAT {{{p}}}receipt{number} {YEAR_2500_MS}")


def unconfirmed_pop(client: Client, key: str) -> Client:
    """Pushes three elements, and pops two on a new connection that never reads, which it returns.
    Needs `pop-redelivery yes`."""
    client.run(f"RPUSH {key} a b c; SETRANGE {key}:filler 100000 x")
    stalled = Client(client.socket.getpeername()[1])
    stalled.socket.sendall(f"MGET {f'{key}:filler ' * 150}\r\nLPOP {key} 2\r\n".encode())
    wait_for("the pop", lambda: client.call("LLEN", key) == 1)
    client.run(f"DEL {key}:filler")
    return stalled


def undelivered_pops(client: Client) -> None:
    """A pop that its node returns, and one that the leader redelivers and its node then cancels."""
    unconfirmed_pop(client, "returned").close()
    stalled = unconfirmed_pop(client, "redelivered")
    wait_for("the return", lambda: client.call("LLEN", "returned") == 3)
    wait_for("the redelivery", lambda: client.call("LLEN", "redelivered") == 3)
    stalled.close()
    time.sleep(0.5)  # The cancellation commits.


def cross_group_writes(client: Client, p: str) -> None:
    """Commands and transactions over all groups. Needs `keyspace-scope cluster`."""
    keys, pairs = sequence(f"{p}m{{#}}", 4), sequence(f"{p}m{{#}} #", 4)
    increments = sequence(f"INCR {p}m{{#}};", 4)
    client.run(f"""SELECT 1; MSET {pairs}; FLUSHDB; SELECT 0; MSET {pairs}; DEL {keys};
        MSETNX {pairs}; MSETNX {pairs}; WATCH {keys}; MULTI; {increments} EXEC;
        WATCH {keys}; INCR {p}m{{0}}; MULTI; {increments} EXEC;
        RPUSH {p}q{{0}} a b; BLPOP {p}q{{3}} {p}q{{0}} 0""")
    receipts(client, p)


def single_slot_writes(client: Client, p: str) -> None:
    """Each type, a transaction and a script in slots all over the range, and the shared catalog."""
    for number in range(12):
        k = f"{p}{{{number}}}"
        client.run(f"""SET {k}s v PXAT {YEAR_2500_MS}; RPUSH {k}l a b; ZADD {k}z 1 a; XADD {k}x 1-1 f v;
            MULTI; HSET {k}h f v; SADD {k}e 1 2 3; SPOP {k}e; EXEC; COPY {k}s {k}s DB 1""")
        client.call("EVAL", "redis.call('SET', KEYS[1], math.random(1e6))", "1", f"{k}r")
    body = "function(keys) return redis.call('INCR', keys[1]) end"
    client.call("FUNCTION", "LOAD", f"#!lua name={p}lib\nredis.register_function('{p}f', {body})")
    client.call("SCRIPT", "LOAD", "return 1")
    client.run(f"ACL SETUSER {p}user on >secret ~{p}* +get; CONFIG SET hash-max-listpack-entries 300")


def single_slot_documents_and_filters(client: Client, p: str) -> None:
    for number in range(12):
        k = f"{p}{{{number}}}"
        client.run(f"""JSON.SET {k}j $ {{"a":[{number}]}}; JSON.ARRAPPEND {k}j $.a 1.5;
            BF.INSERT {k}b CAPACITY 2 ITEMS a b c""")
    client.run("CONFIG SET ordered-pipelines yes bf-initial-size 4")


def send_cross_group_scripts(client: Client, p: str) -> int:
    """Sends a transaction with scripts that sets `a` and `b`, which are in different groups, and returns the
    number of its replies. Follows `single_slot_writes`."""
    client.send("MULTI")
    for key in ("a", "b"):
        client.send("EVAL", "redis.call('SET', KEYS[1], 'committed')", "1", key)
        client.send("FCALL", f"{p}f", "1", f"{{{key}}}calls")
    client.send("EXEC")
    return 6


def cross_group_scripts(client: Client, p: str) -> None:
    replies = [client.read() for _ in range(send_cross_group_scripts(client, p))]
    assert replies[-1][::2] == [None, None], replies


def replication_and_eviction(client: Client, source: Client, source_port: int) -> None:
    """The internal commands of REPLICAOF and maxmemory. Needs an empty server."""
    source.run("SET synced 1")
    client.run(f"REPLICAOF {HOST} {source_port}")
    wait_for("a full sync", lambda: client.call("GET", "synced"))
    source.run("SET streamed 1")
    wait_for("replication", lambda: client.call("GET", "streamed"))
    client.run(f"""REPLICAOF NO ONE; SETRANGE evicted 80000000 x; EXPIRE evicted {CENTURIES_S};
        CONFIG SET maxmemory-policy volatile-lru maxmemory 64mb""")
    wait_for("eviction", lambda: not client.call("EXISTS", "evicted"))
    client.run("CONFIG SET maxmemory 0")
    wait_for("free memory", lambda: client.call("SET", "after eviction", "1"))
