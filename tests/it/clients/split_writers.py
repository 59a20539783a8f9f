"""redis-py's RedisCluster writes through a split, from the node at argv[1].

Says "running", goes on until it is told a line, and checks every write. Any failure is an exception.
"""

import select
import sys

from redis.cluster import RedisCluster

HOST, PORT = sys.argv[1].split(":")
# More than five slots move, after which redis-py rereads the map; until then it takes MOVED for a failover.
KEYS = 16
SCRIPT = "return redis.call('INCR', KEYS[1])"


def plain(r, keys):
    return [r.incr(key) for key in keys]


def script(r, keys):
    return [r.eval(SCRIPT, 1, key) for key in keys]


def pipeline(r, keys):
    with r.pipeline() as pipe:
        for key in keys:
            pipe.incr(key)
        return pipe.execute()


# A client for each way to write, so that each meets the split itself.
writers = [
    (way, RedisCluster(host=HOST, port=int(PORT)), [f"redis-py:{way.__name__}:{n}" for n in range(KEYS)])
    for way in (plain, script, pipeline)
]
count, is_last = 0, False
while not is_last:
    is_last = bool(select.select([sys.stdin], [], [], 0.005)[0])
    count += 1
    for way, r, keys in writers:
        # A lost or doubled write shows in the next reply.
        replies = way(r, keys)
        assert replies == [count] * KEYS, (keys, count, replies)
    if count == 1:
        print("running", flush=True)
for _, r, keys in writers:
    assert [int(r.get(key)) for key in keys] == [count] * KEYS, keys
    assert len(r.get_primaries()) == 2
print("all well")
