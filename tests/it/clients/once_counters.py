"""redis-py at its defaults counts with WITH ONCE on the node at argv[1], while that node is killed and restarted.

On the line "progress", it says "running" once every writer has had two more acknowledgements. On "stop", it compares
the counters with the acknowledgements. With --cluster it is a cluster client, with counters in many slots.
"""

import contextlib
import itertools
import os
import sys
import threading
import time
import traceback

import redis
from redis.exceptions import ClusterDownError, ClusterError, ExecAbortError, RedisClusterException, TryAgainError

HOST, PORT = sys.argv[1].split(":")
RETRYABLE = ("UNCERTAIN", "CLUSTERDOWN", "NOREPLICAS")
IS_CLUSTER = "--cluster" in sys.argv
OUTAGES = (redis.ConnectionError, redis.TimeoutError, ClusterDownError, ExecAbortError, TryAgainError)
if IS_CLUSTER:
    OUTAGES += (ClusterError, RedisClusterException)
client = (redis.RedisCluster if IS_CLUSTER else redis.Redis)(host=HOST, port=int(PORT))
# After a connection error, RedisCluster closes the connections that other threads are using.
exclusive = threading.Lock() if IS_CLUSTER else contextlib.nullcontext()
stopping = threading.Event()


def command(key, once):
    return client.execute_command(*once, "INCR", key)


def transaction(key, once):
    pipe = client.pipeline(transaction=False)
    pipe.execute_command("MULTI").execute_command("INCR", key).execute_command(*once, "EXEC")
    return pipe.execute()[-1][0]


def until_known(attempt, *args):
    for retries in itertools.count():
        try:
            with exclusive:
                if IS_CLUSTER and retries:
                    # It asks its default node for the keys of WITH, and does not replace that node when it is down.
                    client.nodes_manager.initialize()
                return attempt(*args)
        except OUTAGES:
            pass
        except redis.ResponseError as error:
            if not any(code in str(error) for code in RETRYABLE):
                raise
        time.sleep(0.05)


def write(way, key):
    try:
        while not stopping.wait(0.01):
            count = acknowledged[key] + 1
            reply = until_known(way, key, ("WITH", "ONCE", f"{{{key}}}:{count}", 600_000))
            assert reply == count, (key, reply, count)
            acknowledged[key] = count
    except Exception:
        traceback.print_exc()
        os._exit(1)


ways = {f"redis-py:{way.__name__}": way for way in (command, transaction)}
if IS_CLUSTER:
    ways = {f"redis-py:{number}": command for number in range(8)}
acknowledged = dict.fromkeys(ways, 0)
writers = [threading.Thread(target=write, args=(way, key), daemon=True) for key, way in ways.items()]
for writer in writers:
    writer.start()
while sys.stdin.readline().strip() == "progress":
    before = dict(acknowledged)
    while any(acknowledged[key] < count + 2 for key, count in before.items()):
        time.sleep(0.01)
    print("running", flush=True)
stopping.set()
for writer in writers:
    writer.join()
for key, count in acknowledged.items():
    assert int(until_known(client.get, key)) == count, key
print("all well")
