"""Increments counters with redis-py at its defaults: `writers.py plain|sentinel ADDRESS..`.

Prints "running" once every writer has made progress, and again after each input line. The line "stop" compares the
counters with the acknowledgements. Any error that reaches the application ends the process.
"""

import os
import sys
import threading
import time

from redis import Redis
from redis.sentinel import Sentinel

MODE = sys.argv[1]
NODES = [(host, int(port)) for host, port in (address.split(":") for address in sys.argv[2:])]
stopping = threading.Event()
acknowledged = {}
messages = []


def fail(failure):
    threading.__excepthook__(failure)
    os._exit(1)


def write(client, key):
    while not stopping.is_set():
        # A lost or doubled write shows in the next reply.
        reply = client.incr(key)
        assert reply == acknowledged[key] + 1, (key, reply, acknowledged[key])
        acknowledged[key] = reply
        if MODE == "plain" and client is clients[0]:
            client.publish("redis-py", reply)
        time.sleep(0.02)


def listen(subscriber):
    while not stopping.is_set():
        if message := subscriber.get_message(ignore_subscribe_messages=True, timeout=0.1):
            messages.append(message)


def await_progress():
    before, received = dict(acknowledged), len(messages)
    while any(acknowledged[key] < count + 2 for key, count in before.items()):
        time.sleep(0.02)
    while MODE == "plain" and len(messages) == received:
        time.sleep(0.02)
    print("running", flush=True)


threading.excepthook = fail
threads = []
if MODE == "sentinel":
    clients = [Sentinel(NODES).master_for("mymaster")] * 2
else:
    # One thread per pool: a pool that opens a further connection goes to its configured node, even if that is down.
    clients = [Redis(host, port) for host, port in NODES]
    # Unlike the constructor, `from_url` makes a client that never retries.
    clients += [Redis.from_url(f"redis://{host}:{port}") for host, port in NODES]
    subscriber = Redis(*NODES[0]).pubsub()
    subscriber.subscribe("redis-py")
    threads.append(threading.Thread(target=listen, args=(subscriber,), daemon=True))
for number, client in enumerate(clients):
    acknowledged[f"redis-py:{number}"] = 0
    threads.append(threading.Thread(target=write, args=(client, f"redis-py:{number}"), daemon=True))
for thread in threads:
    thread.start()
await_progress()
while input() != "stop":
    await_progress()
stopping.set()
for thread in threads:
    thread.join()
for key, count in acknowledged.items():
    assert int(clients[0].get(key)) == count, key
print("all well", sum(acknowledged.values()), flush=True)
