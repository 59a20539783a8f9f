"""Valkey GLIDE: `glide_client.py MODE ADDRESS..`.

  commands   runs common commands with the standalone client
  cluster    the same with the cluster client
  refused    expects that the standalone client finds no primary
  plain      increments a counter, with the input and output of writers.py
"""

import sys
import threading
import time

import glide_sync as glide

MODE = sys.argv[1]
NODES = [glide.NodeAddress(host, int(port)) for host, port in (address.split(":") for address in sys.argv[2:])]
# The defaults, of 250 ms and 2 s, are too short for a busy machine.
TIMEOUT_MS = 20_000
# It would log to standard output, which the test reads.
glide.Logger.init(glide.LogLevel.OFF)


def connect():
    if MODE == "cluster":
        advanced = glide.AdvancedGlideClusterClientConfiguration(connection_timeout=TIMEOUT_MS)
        config = glide.GlideClusterClientConfiguration(NODES, request_timeout=TIMEOUT_MS, advanced_config=advanced)
        return glide.GlideClusterClient.create(config)
    advanced = glide.AdvancedGlideClientConfiguration(connection_timeout=TIMEOUT_MS)
    config = glide.GlideClientConfiguration(NODES, request_timeout=TIMEOUT_MS, advanced_config=advanced)
    return glide.GlideClient.create(config)


def run_commands(client):
    client.delete(["a", "b", "n", "hash", "list"])
    assert client.mset({"a": "1", "b": "2"}) == "OK"
    assert client.mget(["a", "b", "n"]) == [b"1", b"2", None]
    assert client.hset("hash", {"field": "value"}) == 1
    assert client.hgetall("hash") == {b"field": b"value"}
    assert client.rpush("list", ["x"]) == 1
    assert client.blpop(["list"], 1) == [b"list", b"x"]
    assert client.watch(["n"]) == "OK"
    batch = (glide.ClusterBatch if MODE == "cluster" else glide.Batch)(is_atomic=True)
    assert client.exec(batch.incr("n").incr("n"), raise_on_error=True) == [1, 2]
    assert client.invoke_script(glide.Script("return redis.call('incr', KEYS[1])"), keys=["n"]) == 3


def increment(client):
    acknowledged, uncertain, stopping = [0], [0], threading.Event()

    def write():
        while not stopping.is_set():
            try:
                reply = client.incr("glide")
            except glide.RequestError:
                # It takes no handoff, and does not resend a command whose connection closes.
                uncertain[0] += 1
            else:
                assert acknowledged[0] < reply <= acknowledged[0] + 1 + uncertain[0], (reply, acknowledged, uncertain)
                acknowledged[0], uncertain[0] = reply, 0
            time.sleep(0.02)

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    while True:
        before = acknowledged[0]
        while acknowledged[0] < before + 2:
            assert writer.is_alive()
            time.sleep(0.02)
        print("running", flush=True)
        if input() == "stop":
            break
    assert writer.is_alive()
    stopping.set()
    writer.join()


if MODE == "refused":
    try:
        connect()
    except glide.ClosingError as error:
        assert "primary" in str(error).lower(), error
    else:
        raise AssertionError("connected")
elif MODE == "plain":
    increment(connect())
else:
    run_commands(connect())
print("all well", flush=True)
