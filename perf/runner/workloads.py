"""Requests per CPU second on one core, as a multiple of the best peer's. All servers sync a log every second.

Each main cell has fresh servers. --sweep runs every command family at a small and a large size instead.
"""

import shlex
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from . import harness
from .harness import RANDOM as R
from .harness import Server

LIMITER = "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],60) end return n"
ENCODER = "local s=0 for i=1,200 do s=s+#cjson.encode({a=i,b='x'}) end return s"
STRINGS = "-t set -d 32 -r 100000 -n 400000 -P 64"

# The arguments of redis-benchmark that prepare a cell, and those that load it; `&` separates concurrent loads.
CELLS: dict[str, tuple[str, str]] = {
    "GET P=16": (STRINGS, "-t get -r 100000 -n 800000 -P 16"),
    "SET P=16": ("", "-t set -d 32 -r 100000 -n 600000 -P 16"),
    "GET one client": ("-t set -d 32 -r 1000 -n 10000 -P 64", "-t get -r 1000 -n 20000 -c 1"),
    "SET one client": ("", "-t set -d 32 -r 1000 -n 20000 -c 1"),
    "SET 1 kB": ("", "-t set -d 1024 -r 100000 -n 200000 -P 16"),
    "GET 1 kB": ("-t set -d 1024 -r 20000 -n 100000 -P 16", "-t get -r 20000 -n 400000 -P 16"),
    "SET 16 kB": ("", "-t set -d 16384 -r 10000 -n 25000"),
    "GET 16 kB": ("-t set -d 16384 -r 2000 -n 12000", "-t get -r 2000 -n 40000"),
    "SET 1 MB": ("", "-t set -d 1000000 -r 100 -n 400 -c 10"),
    "GET 1 MB": ("-t set -d 1000000 -r 20 -n 150 -c 4", "-t get -r 20 -n 1000 -c 10"),
    "GET 2,000 clients": (STRINGS, "-t get -r 100000 -n 80000 -c 2000"),
    "SET EX": ("", f"-r 1000000 -n 400000 -P 16 set k:{R} v ex 100"),
    "HSET large": ("", f"-r 1000000 -n 400000 -P 16 hset h {R} v"),
    "HSET 400": ("", f"-r 400 -n 200000 -P 16 hset h:{R} {R} v"),
    "HGETALL 100": (f"-r 100 -n 3000 hset h {R} valuevalue", "-n 20000 -P 4 hgetall h"),
    "ZADD large": ("", f"-r 1000000 -n 250000 -P 16 zadd z {R} {R}"),
    "ZADD 100": ("", f"-r 100 -n 200000 -P 16 zadd z:{R} {R} m{R}"),
    "ZRANGE 100": (f"-r 100000 -n 100000 -P 16 zadd z {R} {R}", "-n 20000 -P 4 zrange z 5000 5099 withscores"),
    "LRANGE 100": ("-n 1000 rpush l valuevalue", "-n 40000 -P 4 lrange l 0 99"),
    "LPUSH to BRPOP": ("", "-n 32000 -c 50 brpop q 0 & -n 32000 -c 1 -P 16 lpush q v"),
    "MGET 10": (STRINGS, "-r 100000 -n 100000 -P 4 mget" + f" key:{R}" * 10),
    "XADD": ("", "-n 400000 -P 16 xadd s maxlen ~ 10000 * a 1 b 2"),
    "XRANGE 100": ("-n 1000 xadd s * a 1 b 2", "-n 6000 -P 4 xrange s - + count 100"),
    "PFADD": ("", f"-r 1000000 -n 400000 -P 16 pfadd p {R}"),
    "PFCOUNT of two": (f"-r 1000000 -n 100000 -P 16 pfadd p {R}", "-n 40000 -P 4 pfcount p p"),
    "BITCOUNT 1 MB": ("-n 1 -c 1 setbit b 8000000 1", "-n 10000 -c 4 bitcount b"),
    "SINTERCARD": (f"-r 2000 -n 10000 -P 16 sadd s m{R}", "-n 10000 -P 4 sintercard 2 s s"),
    "SCAN 1000": (STRINGS, "-n 3000 -c 4 scan 0 count 1000 match *77"),
    "EVAL rate limiter": ("", f'-r 100000 -n 150000 -P 16 eval "{LIMITER}" 1 r:{R}'),
    "EVAL cjson": ("", f'-n 3000 -c 4 eval "{ENCODER}" 0'),
}

# `#` stands for the size of the keys, which is their number of elements. No command lets them grow.
SIZES = (10, 10_000)
SWEEP = [
    "getrange t# 0 -1", "setrange t# 5 x", "bitpos b# 1", "bitcount t#", "bitop and out t# b#",
    "bitfield b# incrby u8 8 0", "pfcount p#", "pfmerge p# q#", "copy h# out replace", "dump z#",
    "hgetall h#", "hkeys h#", "hmget h# m1 m5 m9", "hincrby h# m1 1", "hrandfield h# 5", "hscan h# 0 count 100",
    "lrange l# 0 -1", "lindex l# 7", "lpos l# absent", "lmove l# l# left right", "lrem l# 0 absent", "lset l# 5 5",
    "sort l# limit 0 10", "smembers s#", "smismember s# m1 m5 x", "srandmember s# 5", "sinter s# r#",
    "sintercard 2 s# r#", "sunion s# r#", "sdiff s# r#", "sinter i# j#", "sunionstore out s# r#",
    "zrange z# 0 -1 withscores", "zrangebyscore z# 2 8", "zrank z# m7", "zcount z# 2 9000", "zincrby z# 0 m1",
    "zunionstore out 2 z# y#", "zinterstore out 2 z# y#", "zdiff 2 z# y#", "xrange x# - +", "xrevrange x# + - count 5",
    "geosearch g# fromlonlat 0 0 byradius 50 km asc", "geodist g# m1 m2",
]
SWEEP_SECONDS = 0.15


def sweep_data() -> Iterator[bytes]:
    for size in SIZES:
        yield harness.encode("SET", f"t{size}", "0123456789" * size)
        yield harness.encode("SETBIT", f"b{size}", str(size * 80 - 1), "1")
        for at in range(size):
            own, other = at, at + size // 2
            for line in (f"HSET h# m{own} {own}", f"RPUSH l# {own * 7919 % size}", f"SADD s# m{own}",
                         f"SADD r# m{other}", f"SADD i# {own}", f"SADD j# {other}", f"ZADD z# {own} m{own}",
                         f"ZADD y# {own} m{other}", f"XADD x# * f {own}", f"PFADD p# {own}", f"PFADD q# {other}",
                         f"GEOADD g# {own % 100 / 50} {own // 100 / 50} m{own}"):
                yield harness.encode(*line.replace("#", str(size)).split())


def start(stack: ExitStack, quorate: Path, peers: list[Path]) -> list[Server]:
    own = harness.quorate(stack, quorate, ["--durability", "medium", "--cores", 1, "--spin-us", 0])
    logged = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", 0]
    return [own, *(harness.peer(stack, binary, logged) for binary in peers)]


def compare(name: str, servers: list[Server], load: str, rounds: int) -> float:
    """Prints a cell's row, and returns its ratio."""
    loads = [shlex.split(one) for one in load.split(" & ")]
    requests = int(loads[0][loads[0].index("-n") + 1])

    def us_per_request(server: Server) -> float:
        return sum(harness.cpu_us([server], partial(harness.benchmark, server, loads))) / requests

    samples = [list(map(us_per_request, servers)) for _ in range(rounds)]
    us = [statistics.median(one[at] for one in samples) for at in range(len(servers))]
    ratio = min(us[1:]) / us[0]
    harness.row(name, ratio, *us)
    return ratio


def requests_for(server: Server, command: str) -> int:
    """How many requests keep the server busy for about `SWEEP_SECONDS`."""
    words, count = command.split(), 16
    while True:
        load = partial(harness.benchmark, server, [["-c", "2", "-P", "8", "-n", str(count), *words]])
        seconds = sum(harness.cpu_us([server], load)) / 1e6
        if seconds > SWEEP_SECONDS / 10:
            return max(32, int(count * SWEEP_SECONDS / seconds) // 32 * 32)
        count *= 8


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    harness.add_peers(parser)
    parser.add_argument("--cells", nargs="+", default=[""], help="parts of the names of cells")
    parser.add_argument("--sweep", action="store_true", help="every command family, small and large")
    options = parser.parse_args(argv)
    names = ["quorate", *map(harness.peer_name, options.peers)]
    harness.header("cell", "× best peer", *(f"{name} µs" for name in names))

    def is_wanted(name: str) -> bool:
        return any(part in name for part in options.cells)

    ratios = []
    if options.sweep:
        with ExitStack() as stack:
            servers = start(stack, options.quorate, options.peers)
            for server in servers:
                harness.pipe(server, sweep_data())
            for command in filter(is_wanted, (line.replace("#", str(size)) for line in SWEEP for size in SIZES)):
                load = f"-c 4 -P 8 -n {requests_for(servers[1], command)} {command}"
                ratios.append(compare(command, servers, load, options.rounds))
    else:
        for name in filter(is_wanted, CELLS):
            with ExitStack() as stack:
                servers = start(stack, options.quorate, options.peers)
                prepare, load = CELLS[name]
                for server in servers if prepare else []:
                    harness.benchmark(server, [shlex.split(prepare)])
                # The logs of the preparation are synced.
                time.sleep(1 if prepare else 0)
                ratios.append(compare(name, servers, load, options.rounds))
    behind = sum(ratio < 1 for ratio in ratios)
    print(f"\n{behind} of {len(ratios)} cells are below 1")
    return 1 if behind else 0
