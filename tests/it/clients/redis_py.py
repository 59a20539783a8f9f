"""redis-py against the server on port argv[1]. Any failure is an exception."""

import sys
import threading

import redis

PORT = int(sys.argv[1])


def connect(**options):
    options.setdefault("decode_responses", True)
    return redis.Redis(host="127.0.0.1", port=PORT, socket_timeout=60, **options)


def basics(protocol):
    r = connect(protocol=protocol)
    r.flushall()
    assert r.ping()
    assert r.set("a", "1") and r.get("a") == "1"
    assert r.incr("a", 5) == 6
    assert r.set("a", "x", nx=True) is None
    assert r.mset({f"m:{n}": n for n in range(100)})
    assert r.mget([f"m:{n}" for n in range(100)]) == [str(n) for n in range(100)]
    assert r.hset("h", mapping={"f": "1", "g": "2"}) == 2
    assert r.hgetall("h") == {"f": "1", "g": "2"}
    assert r.rpush("l", *range(10)) == 10
    assert r.lrange("l", 2, 4) == ["2", "3", "4"]
    assert r.sadd("s", "a", "b") == 2
    assert r.smembers("s") == {"a", "b"}
    assert r.zadd("z", {"one": 1, "two": 2.5}) == 2
    expected = [("one", 1.0), ("two", 2.5)]
    assert [tuple(pair) for pair in r.zrange("z", 0, -1, withscores=True)] == expected
    assert r.zscore("z", "two") == 2.5
    assert r.expire("a", 100) and 0 < r.ttl("a") <= 100
    assert r.type("z") == "zset"
    assert r.delete("a", "h", "nosuch") == 2
    try:
        r.lpush("s", 1)
        raise AssertionError("no error")
    except redis.ResponseError as error:
        assert "WRONGTYPE" in str(error) or "wrong kind" in str(error)
    binary = connect(protocol=protocol, decode_responses=False)
    blob = bytes(range(256)) * 400
    assert binary.set(b"\x00bin\r\n", blob) and binary.get(b"\x00bin\r\n") == blob


def pipelines(protocol):
    r = connect(protocol=protocol)
    with r.pipeline() as pipe:  # transaction=True
        for n in range(1000):
            pipe.set(f"p:{n}", n)
            pipe.incr(f"p:{n}")
        replies = pipe.execute()
    assert replies == [value for n in range(1000) for value in (True, n + 1)]
    with r.pipeline(transaction=False) as pipe:
        for n in range(5000):
            pipe.get(f"p:{n % 1000}")
        assert pipe.execute() == [str(n % 1000 + 1) for n in range(5000)]
    with r.pipeline() as pipe:
        pipe.set("ok", 1).lpush("ok", 1).get("ok")
        replies = pipe.execute(raise_on_error=False)
        assert replies[0] is True and replies[2] == "1"
        assert isinstance(replies[1], redis.ResponseError)


def optimism():
    """WATCH from many threads: no increment is lost."""
    r = connect()
    r.set("count", 0)

    def work():
        for _ in range(50):
            r.transaction(lambda pipe: add(pipe), "count")

    def add(pipe):
        value = int(pipe.get("count"))
        pipe.multi()
        pipe.set("count", value + 1)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert r.get("count") == "200", r.get("count")
    with r.pipeline() as pipe:
        pipe.watch("count")
        r.incr("count")
        pipe.multi()
        pipe.get("count")
        try:
            pipe.execute()
            raise AssertionError("no WatchError")
        except redis.WatchError:
            pass


def streams(protocol):
    """Groups of consumers, places and sketches."""
    r = connect(protocol=protocol)
    r.flushall()
    assert r.xgroup_create("jobs", "workers", id="0", mkstream=True)
    ids = [r.xadd("jobs", {"n": n}) for n in range(3)]
    read = r.xreadgroup("workers", "one", {"jobs": ">"}, count=2, block=100)
    entries = read["jobs"][0] if protocol == 3 else read[0][1]
    assert [tuple(entry) for entry in entries] == [(ids[0], {"n": "0"}), (ids[1], {"n": "1"})], read
    assert r.xack("jobs", "workers", ids[0]) == 1
    assert r.xpending("jobs", "workers")["pending"] == 1
    pending = r.xpending_range("jobs", "workers", "-", "+", 10)
    assert (pending[0]["consumer"], pending[0]["times_delivered"]) == ("one", 1), pending
    assert r.xclaim("jobs", "workers", "two", 0, [ids[1]]) == [(ids[1], {"n": "1"})]
    assert r.xautoclaim("jobs", "workers", "three", 0, justid=True) == [ids[1]]
    assert r.xinfo_groups("jobs")[0]["lag"] == 1
    assert {one["name"] for one in r.xinfo_consumers("jobs", "workers")} == {"one", "two", "three"}
    assert r.xinfo_stream("jobs", full=True)["groups"][0]["name"] == "workers"
    assert r.xgroup_destroy("jobs", "workers") == 1
    assert r.geoadd("g", (13.361389, 38.115556, "Palermo", 15.087269, 37.502669, "Catania")) == 2
    assert r.geodist("g", "Palermo", "Catania", "km") == 166.2742
    found = r.geosearch("g", longitude=15, latitude=37, radius=100, unit="km", withdist=True)
    assert [list(one) for one in found] == [["Catania", 56.4413]], found
    assert r.pfadd("p", *range(1000)) == 1 and abs(r.pfcount("p") - 1000) < 50


def messages(protocol):
    """Channels, patterns and shard channels; what is heard comes in its order."""
    r = connect(protocol=protocol)
    heard = r.pubsub()
    heard.subscribe("news")
    heard.psubscribe("n*")
    heard.ssubscribe("shard")
    kinds = [heard.get_message(timeout=20)["type"] for _ in range(3)]
    assert kinds == ["subscribe", "psubscribe", "ssubscribe"], kinds
    assert [r.publish("news", n) for n in range(100)] == [2] * 100
    for n in range(100):
        both = [heard.get_message(timeout=20) for _ in range(2)]
        assert {one["type"] for one in both} == {"message", "pmessage"}, both
        assert [one["data"] for one in both] == [str(n)] * 2, both
    assert r.spublish("shard", "s") == 1
    one = heard.get_message(timeout=20)
    assert (one["type"], one["channel"], one["data"]) == ("smessage", "shard", "s"), one
    if protocol == 2:  # In RESP3 it takes the reply apart as if it were a message.
        heard.ping()
        assert heard.get_message(timeout=20)["type"] == "pong"
    assert r.pubsub_channels() == ["news"] and r.pubsub_numpat() == 1
    assert r.pubsub_numsub("news", "other") == [("news", 1), ("other", 0)]
    heard.unsubscribe()
    heard.punsubscribe()
    heard.sunsubscribe()
    kinds = [heard.get_message(timeout=20)["type"] for _ in range(3)]
    assert kinds == ["unsubscribe", "punsubscribe", "sunsubscribe"], kinds
    assert r.publish("news", "nobody") == 0
    heard.close()


def watching():
    """MONITOR, as redis-py reads it."""
    r = connect()
    with r.monitor() as monitor:
        r.set("watched", "a b")
        shown = monitor.next_command()
        while shown["command"].split()[0] in ("HELLO", "CLIENT"):
            shown = monitor.next_command()
        assert shown["command"] == "SET watched a b" and shown["client_type"] == "tcp", shown


def scans(protocol):
    r = connect(protocol=protocol)
    r.flushall()
    with r.pipeline(transaction=False) as pipe:
        for n in range(3000):
            pipe.set(f"scan:{n}", n)
        pipe.execute()
    assert sorted(r.scan_iter(count=50)) == sorted(f"scan:{n}" for n in range(3000))
    assert len(list(r.scan_iter(match="scan:12*"))) == 111
    r.hset("h", mapping={f"f{n}": n for n in range(1000)})
    assert dict(r.hscan_iter("h")) == {f"f{n}": str(n) for n in range(1000)}
    r.sadd("s", *range(1000))
    assert {int(member) for member in r.sscan_iter("s")} == set(range(1000))
    r.zadd("z", {str(n): n for n in range(1000)})
    assert dict(r.zscan_iter("z")) == {str(n): float(n) for n in range(1000)}


def administration(protocol):
    r = connect(protocol=protocol, client_name="administration")
    info = r.info()
    for name in ("redis_version", "tcp_port", "used_memory", "connected_clients", "role"):
        assert name in info, name
    assert info["tcp_port"] == PORT
    everything = r.info("all")
    assert everything["db0"]["keys"] >= 1
    assert "cmdstat_set" in everything
    assert r.info("keyspace")["db0"]["keys"] == r.dbsize()
    assert r.config_get("maxclients")["maxclients"] == "10000"
    assert r.config_set("timeout", 0)
    clients = r.client_list()
    assert any(client["name"] == "administration" for client in clients)
    assert any(client.get("lib-name", "").startswith("redis-py") for client in clients)
    assert r.client_id() > 0
    assert len(r.time()) == 2
    assert r.command_count() > 100
    assert r.command()["get"]["arity"] == 2
    assert r.command_getkeys("mset", "a", 1, "b", 2) == ["a", "b"]
    assert r.echo("hello") == "hello"
    assert r.lastsave() is not None
    hello = r.execute_command("HELLO", protocol)
    fields = hello if isinstance(hello, dict) else dict(zip(hello[::2], hello[1::2]))
    assert fields["proto"] == protocol and fields["role"] == "master", fields
    assert r.wait(0, 10) == 0


for version in (2, 3):
    basics(version)
    pipelines(version)
    scans(version)
    administration(version)
    messages(version)
    streams(version)
optimism()
watching()
print("redis-py: all well")
