"""redis-py's client-side cache on port argv[1], with a writer on port argv[2] or the same."""

import sys
import time
from collections.abc import Callable

import redis
from redis.cache import CacheConfig

READER_PORT = int(sys.argv[1])
WRITER_PORT = int(sys.argv[-1])
KEYS = [f"cached:{number}" for number in range(32)]


def connect(port: int, cache: CacheConfig | None = None) -> redis.Redis:
    return redis.Redis(
        host="127.0.0.1",
        port=port,
        socket_timeout=60,
        decode_responses=True,
        protocol=3,
        cache_config=cache,
    )


def eventually(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < deadline, what
        time.sleep(0.01)


cached = connect(READER_PORT, CacheConfig())
observer = connect(READER_PORT)
writer = connect(WRITER_PORT)


def all_are(value: str | None) -> bool:
    return all(cached.get(key) == value for key in KEYS)


def is_served_from_the_cache(value: str) -> bool:
    observer.config_resetstat()
    return all_are(value) and "cmdstat_get" not in observer.info("commandstats")


writer.mset(dict.fromkeys(KEYS, "old"))
eventually("the reader never sees the keys", lambda: all_are("old"))
eventually("reads keep reaching the server", lambda: is_served_from_the_cache("old"))

for key in KEYS:
    writer.set(key, "new")
eventually("the cache keeps an overwritten value", lambda: all_are("new"))
eventually("reads keep reaching the server", lambda: is_served_from_the_cache("new"))

writer.pexpire(KEYS[0], 1)
eventually("the cache keeps an expired key", lambda: cached.get(KEYS[0]) is None)

writer.hset("hash", mapping={"short": 1, "long": 2})
eventually(
    "the reader never sees the hash", lambda: cached.hget("hash", "short") == "1"
)
writer.hpexpire("hash", 1, "short")
eventually(
    "the cache keeps an expired field", lambda: cached.hget("hash", "short") is None
)

writer.flushall()
eventually("the cache outlives FLUSHALL", lambda: all_are(None))
cached.close()
print("redis-py cache: all well")
