"""Starts what quorate.service says, as systemd would, and uses it."""

import json
import os
import pwd
import resource
import signal
import socket
import subprocess
import urllib.request

UNIT = "/lib/systemd/system/quorate.service"

lines = [line.strip().partition("=") for line in open(UNIT) if "=" in line and not line.startswith("#")]
unit = {name: value for name, _, value in lines}
assert unit["Type"] == "notify", unit

user = pwd.getpwnam(unit["User"])
notices = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
notices.bind("/run/notify")
os.chmod("/run/notify", 0o777)
notices.settimeout(60)

# In a mount namespace of this script: everything is read-only but what the unit names.
assert unit["ProtectSystem"] == "strict", unit
for path in [f"/var/lib/{unit['StateDirectory']}", *unit.get("ReadWritePaths", "").split()]:
    subprocess.run(["mount", "--bind", path.lstrip("-"), path.lstrip("-")], check=True)
subprocess.run(["mount", "-o", "remount,bind,ro", "/"], check=True)
assert not os.access("/etc", os.W_OK)

wanted = {resource.RLIMIT_NOFILE: int(unit["LimitNOFILE"]), resource.RLIMIT_MEMLOCK: int(unit["LimitMEMLOCK"].rstrip("M")) << 20}
for kind, limit in wanted.items():
    # A container may allow less than systemd does.
    hard = resource.getrlimit(kind)[1]
    limit = limit if hard == resource.RLIM_INFINITY else min(limit, hard)
    resource.setrlimit(kind, (limit, limit))
server = subprocess.Popen(
    unit["ExecStart"].split(),
    user=user.pw_uid,
    group=user.pw_gid,
    extra_groups=[],
    umask=int(unit["UMask"], 8),
    cwd="/",
    env={"NOTIFY_SOCKET": "/run/notify", "PATH": "/usr/bin"},
)
assert notices.recv(200).startswith(b"READY=1"), "it does not say that it serves"


def cli(*words):
    return subprocess.run(["redis-cli", *words], capture_output=True, text=True, check=True).stdout.strip()


assert cli("SET", "greeting", "hello") == "OK"
assert os.stat("/var/lib/quorate/log").st_uid == user.pw_uid
with urllib.request.urlopen("http://127.0.0.1:8379/readyz") as answer:
    assert answer.read() == b"ok\n"
request = urllib.request.Request(
    "http://127.0.0.1:8379/v1/command", json.dumps(["GET", "greeting"]).encode(), {"Content-Type": "application/json"}
)
with urllib.request.urlopen(request) as answer:
    assert json.load(answer) == {"result": "hello"}

# The second time, the file is the server's own.
for seconds in ("6", "7"):
    assert cli("CONFIG", "SET", "timeout", seconds) == "OK"
    assert (reply := cli("CONFIG", "REWRITE")) == "OK", reply
    assert f"\ntimeout {seconds}\n" in open("/etc/quorate/quorate.conf").read()
    found = os.stat("/etc/quorate/quorate.conf")
    assert (found.st_gid, found.st_mode & 0o777) == (user.pw_gid, 0o640), found
assert os.listdir("/etc/quorate") == ["quorate.conf"]

server.send_signal(signal.SIGHUP)
server.send_signal(signal.SIGTERM)
assert server.wait(60) == 0
assert notices.recv(200).startswith(b"STOPPING=1")
