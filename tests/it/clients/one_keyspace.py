"""Plain and cluster clients see each key of a partitioned cluster once, under `keyspace-scope cluster`."""

import sys
import time

import redis
from django.conf import settings
from django.core.cache import cache
from redis.cache import CacheConfig

host, port = sys.argv[1].rsplit(":", 1)
names = sorted(f"key:{number}".encode() for number in range(300))
plain = redis.Redis(host, int(port))

for client in (plain, redis.Redis(host, int(port), protocol=3), redis.RedisCluster(host, int(port))):
    pipeline = client.pipeline(transaction=False)
    for name in names:
        pipeline.set(name, 1)
    pipeline.execute()
    everywhere = {"target_nodes": "primaries"} if isinstance(client, redis.RedisCluster) else {}
    assert sorted(client.scan_iter()) == names
    assert sorted(client.keys(**everywhere)) == names
    assert client.dbsize(**everywhere) == len(names)
    assert plain.info()["db0"]["keys"] == len(names)
    for queue in "abc":
        plain.rpush(queue, "job")
        assert client.blpop([queue], 60)[1] == b"job"
    assert client.flushall()
    assert not any(plain.exists(name) for name in names)

cached, deadline = redis.Redis(host, int(port), protocol=3, cache_config=CacheConfig()), time.monotonic() + 60
for name in names[:20]:
    assert cached.get(name) is None
    plain.set(name, 2)
    while cached.get(name) != b"2":
        assert time.monotonic() < deadline, f"{name} stays stale"
        time.sleep(0.001)
plain.flushall()

backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://{sys.argv[1]}/1"}
settings.configure(CACHES={"default": backend})
for number in range(100):
    cache.set(f"page:{number}", number)
cache.clear()
assert not any(cache.has_key(f"page:{number}") for number in range(100))
print("all well")
