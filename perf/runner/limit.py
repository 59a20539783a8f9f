"""Peak resident memory and kept values of a full cache, under saturating writes of changing sizes with checkpoints.

Each phase writes three times the limit in values of one size. The kept values are counted after each phase.
"""

import math
import socket
import statistics
import time
from contextlib import ExitStack
from pathlib import Path

from . import harness

# Each is just below a size class of both allocators, so that rounding does not decide the comparison.
VALUE_BYTES = (1000, 16_000, 460, 100_000, 4000)
CLIENTS = 30
BATCH_BYTES = 32_000
PEAK_TARGET = 1.25
KEPT_TARGET = 0.9


def peak_bytes(server: harness.Server) -> int:
    status = Path(f"/proc/{server.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def write(server: harness.Server, size: int, total_bytes: int) -> None:
    """Sets new keys that begin with their size, with a batch in flight on each connection. Redis refuses a few
    with OOM, which would end redis-benchmark; a server that refuses many keeps fewer values."""
    depth = math.ceil(BATCH_BYTES / size)
    request = b"*3\r\n$3\r\nSET\r\n$16\r\n%07d" % size + b"%09d\r\n"
    value = b"$%d\r\n%b\r\n" % (size, b"v" * size)
    with ExitStack() as stack:
        address = ("127.0.0.1", server.port)
        clients = [stack.enter_context(socket.create_connection(address, harness.TIMEOUT_S)) for _ in range(CLIENTS)]
        replies = [stack.enter_context(client.makefile("rb")) for client in clients]
        for batch in range(total_bytes // (size * depth)):
            at = batch % CLIENTS
            for _ in range(depth if batch >= CLIENTS else 0):
                if not (reply := replies[at].readline()).startswith((b"+OK", b"-OOM")):
                    raise RuntimeError(f"a SET got {reply!r}")
            numbers = range(batch * depth, (batch + 1) * depth)
            clients[at].sendall(b"".join(request % number + value for number in numbers))


def measure(server: harness.Server, limit_bytes: int) -> tuple[float, float, float]:
    """The peak and the mean size of the kept values, as multiples of the limit, and the seconds of writing."""
    kept, seconds = [], 0.0
    for size in VALUE_BYTES:
        began = time.monotonic()
        write(server, size, 3 * limit_bytes)
        seconds += time.monotonic() - began
        lengths = [int(server.ask("RANDOMKEY")[:7]) for _ in range(300)]
        kept.append(server.ask("DBSIZE") * statistics.mean(lengths) / limit_bytes)
    return peak_bytes(server) / limit_bytes, statistics.mean(kept), seconds


def main(words: list[str]) -> int:
    parser = harness.parser(__doc__.splitlines()[0])
    harness.add_peers(parser)
    parser.add_argument("--megabytes", type=int, default=512, help="maxmemory")
    parser.add_argument("--cores", type=int, nargs="+", default=[1, 16])
    options = parser.parse_args(words)
    limit_bytes = options.megabytes << 20
    cache: list[object] = ["--maxmemory", limit_bytes, "--maxmemory-policy", "allkeys-lru"]
    starts = {harness.peer_name(peer): (harness.peer, peer, cache) for peer in options.peers}
    peers = list(starts)
    for cores in options.cores:
        starts[f"quorate, cores {cores}"] = (harness.quorate, options.quorate,
                                             [*cache, "--durability", "low", "--cores", cores])
    results: dict[str, list[tuple[float, float, float]]] = {name: [] for name in starts}
    for _ in range(options.rounds):
        for name, (start, binary, settings) in starts.items():
            with ExitStack() as stack:
                results[name].append(measure(start(stack, binary, settings, "0,1"), limit_bytes))
    kept = {name: statistics.median(run[1] for run in runs) for name, runs in results.items()}
    best = max(kept[name] for name in peers)
    harness.header("server", f"peak / maxmemory (target {PEAK_TARGET})", "values / maxmemory",
                   f"values / better peer's (target {KEPT_TARGET})", "seconds")
    for name, runs in results.items():
        harness.row(name, statistics.median(run[0] for run in runs), kept[name], kept[name] / best,
                    round(statistics.median(run[2] for run in runs)))
    return 0
