#!/usr/bin/env python3
"""Runs the manual's recipes as written.

  tests/recipes/run.py BINARY [RECIPE ..]

A recipe is the fenced blocks of one page that follow a line `<!-- recipe: NAME -->`. Each of their lines goes to
bash unchanged, and must exit with status 0. Variables carry over to later lines; one that the page has not set is an
error. A comment states the output:

  COMMAND  # prints TEXT      the output is TEXT
  COMMAND  # wait for TEXT    the command is repeated until a line of its output is TEXT

A line that starts a server gets its own terminal and machine: it runs in the background, in a new directory with a
copy of the files made so far. The next other line waits until all servers answer.

`quorate` is BINARY, with `--cores` added for a server. `cargo` is a shim that accepts only `cargo run --release`, and
runs it: nothing is compiled.

Each recipe has its own network, mount and PID namespaces. So it can use fixed ports and the addresses in ADDRESSES
and HOSTS, reaches nothing else, and leaves no process behind. Results are printed as cargo prints them, and skips go
to QUORATE_SKIPS, so that scripts/test counts both.
"""

import itertools
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]
HOSTS = {"localhost": "127.0.0.1", "old": "127.0.0.2", "new": "127.0.0.3"}
PORT = 6379
# The servers take turns, so that they have several shards, and differ.
CORES = [3, 4, 2]
# Both only detect a hang.
COMMAND_TIMEOUT_S = 20
RECIPE_TIMEOUT_S = 60

MARKER = re.compile(r"(?m)^<!-- recipe: (\S+) -->$")
BLOCK = re.compile(r"(?ms)\n```sh\n(.*?)^```$")
SERVER = re.compile(r"cargo run |redis-server |(cd \S+ && )?quorate (?!.*--cluster-recover)(--|\S+\.conf\b)")
EXPECTATION = re.compile(r"\s# (prints|wait for) (.+)$")


@dataclass
class Recipe:
    page: str
    # The servers and files that the page takes for granted, and what it promises afterwards; in the syntax of a recipe.
    before: str = ""
    after: str = ""


ARCHIVING_NODE = """
    ARCHIVE=$HOME/../archive
    printf 'cluster-secret recipe\\nprotected-mode no\\narchive-every 1\\narchive-dir %s\\n' "$ARCHIVE" > quorate.conf
    quorate quorate.conf --bind 10.0.0.1
    redis-cli -h 10.0.0.1 MSET user:1 one user:2 two visits 1  # prints OK
    redis-cli -h 10.0.0.1 INFO persistence | tr -d '\\r'  # wait for archive_writer:1
"""

RECIPES = {
    "quick-start": Recipe("README.md", after="quorate status | grep health  # prints health:  healthy"),
    "secure-cluster": Recipe(
        "docs/security.md",
        before="""
            quorate init 10.0.0.1 10.0.0.2 10.0.0.3
            cd cluster/node-10.0.0.1 && quorate quorate.conf
            cd cluster/node-10.0.0.2 && quorate quorate.conf
            cd cluster/node-10.0.0.3 && quorate quorate.conf
        """,
        after="""
            stat -c %a cluster/node-*/quorate.conf cluster/tls/*.key | uniq  # prints 600
            quorate member can-stop --server 10.0.0.2:6379 --timeout 15 $TLS
            REDISCLI_AUTH=$SHOP_PASSWORD redis-cli $TLS -h 10.0.0.3 --user shop SET shop:a 1  # wait for OK
            redis-cli $TLS -h 10.0.0.3 AUTH shop '' | cut -d ' ' -f 1  # prints WRONGPASS
            env -u REDISCLI_AUTH redis-cli $TLS -h 10.0.0.3 GET shop:a  # prints NOAUTH Authentication required.
            ! redis-cli -h 10.0.0.3 PING
            CA=cluster/tls/ca.pem
            curl -sf --cacert $CA -u "default:$REDISCLI_AUTH" https://10.0.0.1:8379/ | grep -c '<h1'  # prints 1
            openssl verify -x509_strict -CAfile $CA cluster/tls/10.0.0.1.pem
        """,
    ),
    "cluster": Recipe(
        "README.md",
        after="""
            TLS='--tls --cacert cluster/tls/ca.pem'
            redis-cli $TLS -h 10.0.0.2 WITH DURABILITY all SET k v  # wait for OK
            quorate init 10.0.0.4 --join 10.0.0.1
            cd cluster/node-10.0.0.4 && quorate quorate.conf
            redis-cli $TLS -h 10.0.0.4 GET k  # wait for v
        """,
    ),
    "bootstrap": Recipe(
        "docs/cluster.md",
        after="""
            redis-cli -h 10.0.0.4 RAFT LEADER  # prints 10.0.0.2:6379
            stat -c %a quorate.conf  # prints 600
            redis-cli -h 10.0.0.4 INFO raft | grep -c ^raft_member  # prints 3
            redis-cli -h 10.0.0.4 WITH DURABILITY all SET k v  # prints OK
        """,
    ),
    "lost-group": Recipe(
        "docs/recovery.md",
        before="""
            printf 'cluster-secret recipe\\nprotected-mode no\\n' > quorate.conf
            quorate quorate.conf --bind 10.0.0.1
            quorate quorate.conf --bind 10.0.0.2 --join 10.0.0.1:6379 --join-as learner
            redis-cli -h 10.0.0.1 RAFT SPLIT 10.0.0.2:6379 SLOT 8192 FORCE  # wait for OK
            redis-cli -h 10.0.0.1 SET a saved  # prints OK
            quorate backup --from 10.0.0.1:6379 backups
            redis-cli -h 10.0.0.1 SET a lost  # prints OK
            redis-cli -h 10.0.0.1 SET b kept  # prints OK
            redis-cli -h 10.0.0.2 SHUTDOWN
        """,
        after="""
            redis-cli -h 10.0.0.1 GET a  # prints saved
            redis-cli -h 10.0.0.4 GET b  # prints kept
        """,
    ),
    "standby": Recipe(
        "docs/recovery.md",
        before="""
            printf 'cluster-secret recipe\\nprotected-mode no\\n' > quorate.conf
            quorate quorate.conf --bind 10.0.0.1
            redis-cli -h 10.0.0.1 SET visits 41  # prints OK
        """,
        after="redis-cli -h 10.0.0.4 INCR visits  # prints 42",
    ),
    "undo-flush": Recipe(
        "docs/archive.md",
        before=f"{ARCHIVING_NODE} redis-cli -h 10.0.0.1 FLUSHALL  # prints OK",
        after="redis-cli -h 10.0.0.4 INCR visits  # prints 2",
    ),
    "bring-keys-back": Recipe(
        "docs/archive.md",
        before=f"""{ARCHIVING_NODE}
            redis-cli -h 10.0.0.1 DEL user:1 user:2  # prints 2
            redis-cli -h 10.0.0.1 INCR visits  # prints 2
            quorate log "$ARCHIVE" --command incr | wc -l  # wait for 1
        """,
        after="redis-cli -h 10.0.0.1 MGET user:2 visits | xargs  # prints two 2",
    ),
    "migration": Recipe(
        "docs/migration.md",
        before="""
            redis-server --bind 127.0.0.2 --protected-mode no --save '' --repl-diskless-sync-delay 0
            quorate --bind 127.0.0.3
            redis-cli -h old SET visits 41  # prints OK
            redis-cli -h old -n 3 HSET user name ada  # prints 1
        """,
        after="""
            redis-cli -h new INCR visits  # prints 42
            redis-cli -h new -n 3 HGET user name  # prints ada
        """,
    ),
}


class Failure(Exception):
    pass


def commands(text: str) -> list[str]:
    lines = (line.strip() for line in text.splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def extract(name: str) -> list[str]:
    page = RECIPES[name].page
    text = (ROOT / page).read_text()
    lines = []
    for marker in MARKER.finditer(text):
        if marker[1] == name:
            block = BLOCK.match(text, marker.end())
            if not block:
                raise Failure(f"{page}: no ```sh block follows the marker of {name}")
            lines += commands(block[1])
    if not any(EXPECTATION.search(line) for line in lines):
        raise Failure(f"{page} has no recipe {name} that states an output")
    return lines


def unknown_markers() -> list[str]:
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
    found = {(str(page.relative_to(ROOT)), name) for page in pages for name in MARKER.findall(page.read_text())}
    known = {(recipe.page, name) for name, recipe in RECIPES.items()}
    return [f"{page}: {name}" for page, name in sorted(found - known)]


def answers(host: str, tls: ssl.SSLContext | None) -> bool:
    try:
        plain = socket.create_connection((host, PORT), timeout=1)
        with tls.wrap_socket(plain, server_hostname=host) if tls else plain as connection:
            connection.sendall(b"DBSIZE\r\n")
            return connection.recv(100).startswith((b":", b"-NOAUTH"))
    except OSError:
        return False


class Shell:
    """The reader's terminals."""

    def __init__(self, folder: Path, binary: Path):
        self.folder = folder
        self.home = folder / "home"
        self.home.mkdir()
        programs = folder / "bin"
        programs.mkdir()
        (programs / "quorate").write_text(f'#!/bin/sh\nexec {shlex.quote(str(binary))} "$@" $RECIPE_OPTIONS\n')
        (programs / "quorate").chmod(0o755)
        self.cores = itertools.cycle(CORES)
        (programs / "cargo").write_text('#!/bin/sh\n[ "$*" = "run --release" ] && exec quorate\nexit 1\n')
        (programs / "cargo").chmod(0o755)
        self.env = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(self.home)}
        self.starting: list[tuple[str, subprocess.Popen]] = []

    def run(self, line: str) -> None:
        print(f"$ {line}", flush=True)
        if SERVER.match(line):
            self.start_server(line)
            return
        self.await_servers()
        expectation = EXPECTATION.search(line)
        kind, text = expectation.groups() if expectation else (None, "")
        output = self.execute(line)
        deadline = time.monotonic() + COMMAND_TIMEOUT_S
        while kind == "wait for" and text not in output.splitlines():
            if time.monotonic() > deadline:
                raise Failure(f"no line is {text!r} in:\n{output}")
            time.sleep(0.05)
            output = self.execute(line)
        # redis-cli exits with 0 after an error reply, so a line of it that states no output must have none.
        if (kind == "prints" or (not kind and line.startswith("redis-cli"))) and output != text:
            raise Failure(f"expected {text!r}, got {output!r}")

    def execute(self, line: str) -> str:
        saved = self.folder / "env"
        script = f"set -a -u -o pipefail; trap 'env -0 >\"$0\"' EXIT\n{line}"
        result = subprocess.run(
            ["bash", "-c", script, saved], cwd=self.home, env=self.env, text=True, timeout=COMMAND_TIMEOUT_S,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )
        if result.returncode != 0:
            raise Failure(f"exit status {result.returncode}:\n{result.stdout}")
        self.env = dict(pair.split("=", 1) for pair in saved.read_text().split("\0") if pair)
        return result.stdout.strip()

    def start_server(self, line: str) -> None:
        bind = re.search(r"(?:--bind |/node-)(\S+)", line)
        host = bind[1] if bind else "127.0.0.1"
        machine = shutil.copytree(self.home, self.folder / host, dirs_exist_ok=True)
        env = {**self.env, "RECIPE_OPTIONS": f"--cores {next(self.cores)}"}
        with open(self.folder / f"{host}.log", "w") as log:
            server = subprocess.Popen(
                ["bash", "-u", "-c", line], cwd=machine, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.starting.append((host, server))

    def await_servers(self) -> None:
        deadline = time.monotonic() + COMMAND_TIMEOUT_S
        ca = self.home / "cluster/tls/ca.pem"
        tls = ssl.create_default_context(cafile=ca) if ca.exists() else None
        while not all(answers(host, tls) for host, _ in self.starting):
            for host, server in self.starting:
                if server.poll() is not None:
                    raise Failure(f"the server at {host} exited with status {server.returncode}")
            if time.monotonic() > deadline:
                raise Failure("a server does not answer")
            time.sleep(0.05)
        self.starting.clear()


def run_isolated(name: str, binary: Path, folder: Path) -> int:
    """Process 1 of the namespaces: when it exits, the kernel kills the servers."""
    if os.getpid() != 1:
        sys.exit("--isolated is for this script's own use")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for address in ADDRESSES:
        subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
    hosts = folder / "hosts"
    hosts.write_text("".join(f"{address} {host}\n" for host, address in HOSTS.items()))
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
    # The tools take every CPU by default, and these all share one machine.
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])
    recipe = RECIPES[name]
    shell = Shell(folder, binary)
    try:
        initial_env = shell.env
        for line in commands(recipe.before):
            shell.run(line)
        shell.env = initial_env
        for line in [*extract(name), *commands(recipe.after)]:
            shell.run(line)
        shell.await_servers()
    except (Failure, subprocess.TimeoutExpired) as failure:
        print(failure)
        for log in sorted(folder.glob("*.log")):
            print(f"-- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
        return 1
    return 0


def unshare() -> list[str]:
    as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
    return ["unshare", *as_root, "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


def record_skip(name: str, reason: str) -> None:
    line = f"{name}: {' '.join(reason.split())}"
    print(f"skipped: {line}")
    if path := os.environ.get("QUORATE_SKIPS"):
        with open(path, "a") as skips:
            print(line, file=skips)


def check(name: str, binary: Path) -> None:
    # First, so that a missing recipe fails even where it could not run.
    extract(name)
    probe = subprocess.run([*unshare(), "true"], capture_output=True, text=True)
    if probe.returncode != 0:
        record_skip(name, f"cannot create namespaces: {probe.stderr}")
        return
    with tempfile.TemporaryDirectory(prefix="quorate-recipe.") as folder:
        command = [*unshare(), sys.executable, __file__, "--isolated", name, str(binary), folder]
        result = subprocess.run(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=RECIPE_TIMEOUT_S
        )
    if result.returncode != 0:
        raise Failure(f"{RECIPES[name].page}:\n{result.stdout}")


def main(args: list[str]) -> int:
    if args[:1] == ["--isolated"]:
        return run_isolated(args[1], Path(args[2]), Path(args[3]))
    if not args or not os.access(args[0], os.X_OK) or not set(args[1:]) <= RECIPES.keys():
        sys.exit(f"usage: tests/recipes/run.py BINARY [{' | '.join(RECIPES)} ..]")
    if unknown := unknown_markers():
        sys.exit(f"recipes that RECIPES does not list: {', '.join(unknown)}")
    # `ip` is there on some systems, and only root has it on the PATH.
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    names = args[1:] or list(RECIPES)
    failed = 0
    for name in names:
        try:
            check(name, Path(args[0]).resolve())
            print(f"test {name} ... ok", flush=True)
        except (Failure, subprocess.TimeoutExpired) as failure:
            failed += 1
            print(f"test {name} ... FAILED\n{failure}", flush=True)
    print(f"test result: {'FAILED' if failed else 'ok'}. {len(names) - failed} passed; {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
