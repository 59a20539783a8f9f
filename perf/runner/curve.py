"""Open-loop p50 and p99 as the rate rises, with half of the requests SET. The method is that of perf/latency."""

from . import harness, latency

LOGS = {"synced every second": False, "synced before each reply": True}


def main(argv: list[str]) -> int:
    parser = harness.parser(__doc__)
    harness.add_peers(parser)
    parser.add_argument("--rates", type=int, nargs="+", default=[5000, 10_000, 20_000, 40_000, 60_000, 80_000])
    options = parser.parse_args(argv)
    generator, binaries = harness.build_generator(), [options.quorate, *options.peers]
    names = ["quorate", *map(harness.peer_name, options.peers)]
    harness.header("log", "requests/s", "server", *(f"{key} µs" for key in latency.PERCENTILES))
    for log, is_synced in LOGS.items():
        for rate in options.rates:
            cell = latency.Cell(rate, 50, is_synced, seconds=1)
            for at, figures in enumerate(latency.measure(generator, binaries, cell, options.rounds)):
                harness.row(log, rate, names[at], *map(round, figures))
    return 0
