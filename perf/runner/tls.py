"""What a request costs under TLS: `redis-benchmark --tls` against quorate and redis-server in turn.

What counts is the server's CPU, handshakes and the threads they run on included, for each request. Ratios are
taken inside a round. Both servers show the same certificate and ask for none.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from . import machine, servers
from .loads import parse_benchmark
from .results import directory as results_directory

TESTS = ("get", "set")


def certificate(directory):
    """Writes what a server shows; its clients take it for its own authority."""
    paths = [str(Path(directory) / name) for name in ("cert.pem", "key.pem")]
    line = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=perf"]
    line += ["-addext", "subjectAltName=IP:127.0.0.1", "-out", paths[0], "-keyout", paths[1]]
    subprocess.run(line, check=True, capture_output=True)
    return paths


def secured(arguments, tls_port, files):
    """The arguments of a server that also listens under TLS."""
    more = ["--tls-port", tls_port, "--tls-cert-file", files[0], "--tls-key-file", files[1]]
    more += ["--tls-ca-cert-file", files[0], "--tls-auth-clients", "no"]

    def line(port, directory, durability):
        return arguments(port, directory, durability) + more

    return line


def benchmark(server, tls_port, authority, test, pipeline, requests):
    """Microseconds of the server's CPU for a request, and requests per second."""
    line = ["taskset", "-c", "1", "redis-benchmark", "--tls", "--cacert", authority]
    line += ["-p", str(tls_port), "-c", "50", "-P", str(pipeline), "-n", str(requests)]
    line += ["-t", test, "-r", "100000", "-d", "32", "--csv"]
    before = server.cpu_seconds()
    done = subprocess.run(line, capture_output=True, text=True, check=True, timeout=600)
    taken = server.cpu_seconds() - before
    return taken / requests * 1e6, parse_benchmark(done.stdout, taken)["rps"]


def measure(binaries, pipeline, options, directory):
    """For each test and server: what `benchmark` gave in each round."""
    files = certificate(directory)
    started, results = [], {}
    try:
        for name, (binary, arguments) in binaries.items():
            tls_port = machine.free_port()
            line = secured(arguments, tls_port, files)
            program = servers.Program(name, servers.version_of(binary), binary, line)
            started.append((servers.start(program, "low", 0, directory), tls_port))
        for _ in range(options.rounds):
            for test in TESTS:
                for server, tls_port in started:
                    figures = benchmark(server, tls_port, files[0], test, pipeline, options.requests * pipeline)
                    results.setdefault((test, server.name), []).append(figures)
    finally:
        servers.end_all([server for server, _ in started])
    return results


def row(test, pipeline, results):
    """A line of the record: CPU, its ratio with the lowest and highest, rates."""
    ours, theirs = results[test, "quorate"], results[test, "redis"]
    ratios = [own[0] / other[0] for own, other in zip(ours, theirs)]
    median = lambda figures, at: statistics.median(each[at] for each in figures)
    return (
        f"| {test.upper()}, P={pipeline} | {median(ours, 0):.2f} | {median(theirs, 0):.2f} "
        f"| {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) "
        f"| {median(ours, 1):,.0f} | {median(theirs, 1):,.0f} |"
    )


def main(words):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--quorate", default="target/release/quorate", help="binary (default: %(default)s)")
    add("--rounds", type=int, default=7)
    add("--requests", type=int, default=200_000, help="in each run, times the depth of the pipeline")
    add("--pipelines", default="1,16")
    add("--no-record", action="store_true")
    options = parser.parse_args(words)
    binaries = {
        "quorate": (Path(options.quorate).resolve(), servers.quorate_arguments(0, [])),
        "redis": (servers.find_installed("redis-server"), servers.redis_arguments),
    }
    lines = [
        "| | quorate, us | redis-server, us | ratio | quorate, requests/s | redis-server, requests/s |",
        "|---|---|---|---|---|---|",
    ]
    for pipeline in map(int, options.pipelines.split(",")):
        with tempfile.TemporaryDirectory(prefix="quorate-perf-tls-") as directory:
            results = measure(binaries, pipeline, options, directory)
        lines += [row(test, pipeline, results) for test in TESTS]
        print("\n".join(lines), file=sys.stderr)
    text = "\n".join(lines)
    print(text)
    if not options.no_record:
        versions = [f"- {name}: {servers.version_of(binary)}" for name, (binary, _) in binaries.items()]
        about = (
            f"CPU of the server for a request, medians of {options.rounds} rounds, `redis-benchmark --tls -c 50`, "
            f"server on one core and load on the other. {machine.describe()['cpu']}.\n\n" + "\n".join(versions)
        )
        record = results_directory() / "tls.md"
        record.write_text(f"# Requests under TLS\n\n{text}\n\n{about}\n", encoding="utf-8")
        print(f"written: {record}", file=sys.stderr)
    return 0
