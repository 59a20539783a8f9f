"""Measures every published figure on one commit, and writes the tables and the plot into the documentation.

The output of each benchmark is kept in perf/results/COMMIT, so an interrupted run continues where it stopped. The
documents change only once all outputs exist. It takes two to three hours, on an otherwise idle machine.
"""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Optional

from . import figures, harness, machine, network, plot, results, tables
from .figures import Benchmark
from .main import build_quorate

DOCUMENTS = ("docs/performance.md", "README.md")
PLOT = "docs/latency.svg"
BLOCK = re.compile(r"(<!-- figures: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)
TOOLS = ("etcd", "etcdctl", "ss", "openssl", "taskset", *network.TOOLS)


def fill(document: str, blocks: dict[str, str]) -> str:
    """Replaces what stands between `<!-- figures: NAME -->` and `<!-- end -->`."""
    return BLOCK.sub(lambda found: f"{found[1]}{blocks[found[2]]}\n{found[3]}", document)


def build() -> Path:
    line = ["git", "status", "--porcelain", "--untracked-files=no"]
    if subprocess.run(line, cwd=harness.ROOT, capture_output=True, check=True).stdout:
        raise SystemExit("perf/publish: the figures are attributed to a commit, so commit your changes first")
    subprocess.run(["cargo", "build", "--release", "--locked"], cwd=harness.ROOT, check=True)
    return harness.ROOT / "target/release/quorate"


def commit_of(binary: Path) -> str:
    version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout
    found = re.search(r"\(([0-9a-f]+)\)", version)
    if not found:
        raise SystemExit(f"perf/publish: {binary} names no commit; build it with --release in a clone")
    return found[1]


def run(benchmark: Benchmark, binary: Path) -> Optional[str]:
    """The benchmark's output, or the JSON record of a `perf/run`. `None` if it failed."""
    peers = [str(path.parent) for path in harness.PEERS]
    path = [*(reversed(peers) if benchmark.is_against_valkey else peers), os.environ["PATH"]]
    words = [str(binary) if word == "BINARY" else word for word in shlex.split(benchmark.command)]
    words = [str(build_quorate()) if word == "OPTIMIZED" else word for word in words]
    has_record = words[0] == "perf/run"
    done = subprocess.run([*words, *(["--name", "publish"] if has_record else [])], cwd=harness.ROOT, text=True,
                          env={**os.environ, "PATH": os.pathsep.join(path)}, stdout=subprocess.PIPE, check=False)
    # A benchmark that misses a target also has status 1, but ends with the count of such cells.
    if done.returncode != 0 and not re.search(r"\n\d+ (of \d+ )?cells are .*\n$", done.stdout):
        return None
    return (results.directory() / "publish.json").read_text() if has_record else done.stdout


def measure(binary: Path, folder: Path) -> dict[str, str]:
    outputs, failed = {}, []
    for name, benchmark in figures.BENCHMARKS.items():
        # The first line is the command, so that changing it repeats the benchmark.
        saved, heading = folder / f"{name}.txt", f"{benchmark.command}\n"
        if not saved.exists() or not saved.read_text().startswith(heading):
            print(f"{time.strftime('%H:%M:%S')} {benchmark.command}", file=sys.stderr, flush=True)
            os.sync()
            output = run(benchmark, binary)
            if output is None:
                failed.append(f"`{benchmark.command}`")
                continue
            saved.write_text(heading + output)
        outputs[name] = saved.read_text()[len(heading):]
    if failed:
        raise SystemExit(f"perf/publish: {', '.join(failed)} failed; another run repeats nothing else")
    return outputs


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quorate", type=Path, help="a release build of a commit (default: build the current one)")
    options = parser.parse_args(argv)
    if not all(path.exists() for path in harness.PEERS):
        parser.error("Redis and Valkey are missing: run scripts/install")
    peers = [harness.peer_name(path) for path in harness.PEERS]
    if [name.rpartition(".")[0] for name in peers] != figures.PEERS:
        parser.error(f"the tables are titled {figures.PEERS}, but the peers are {peers}")
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        parser.error(f"not on the PATH: {', '.join(missing)}")
    if os.geteuid() != 0:
        parser.error("one benchmark creates network namespaces: run this as root, or under `unshare --map-root-user`")
    if options.quorate and not options.quorate.is_file():
        parser.error(f"no such file: {options.quorate}")
    binary = options.quorate.resolve() if options.quorate else build()
    commit = commit_of(binary)
    folder = results.directory() / commit
    folder.mkdir(exist_ok=True)
    outputs = measure(binary, folder)
    blocks = {name: write(outputs) for name, write in figures.BLOCKS.items()}
    blocks["setup"] = figures.setup(commit, peers, machine.describe())
    for document in (harness.ROOT / name for name in DOCUMENTS):
        document.write_text(fill(document.read_text(), blocks))
    (harness.ROOT / PLOT).write_text(plot.svg(tables.parse(outputs["curve"])[0]))
    print(f"written: {', '.join([*DOCUMENTS, PLOT])}")
    return 0
