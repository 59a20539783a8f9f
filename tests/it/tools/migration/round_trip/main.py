"""Moves random data between a real Redis or Valkey and quorate by every route, and checks that all of it arrives.

The seed decides the commands, the mutations and the cuts. The servers still choose the results of SPOP, automatic
stream ids and the times of relative expiries.
"""

import argparse
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
import traceback
from functools import partial
from pathlib import Path

from processes import Processes
from resp import Failure
from routes import COPYING, REPLICATING
from scenario import Scenario
from truncation import TRUNCATING

ROUTES = {route.__name__.replace("_", "-"): route for route in [*COPYING, *TRUNCATING, *REPLICATING]}


def program(name):
    if not (path := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"{name} is not an executable")
    return Path(path).absolute()


def dialect_of(server):
    """The server's name for `quorate export --target`."""
    version = subprocess.run([server, "--version"], capture_output=True, text=True, check=True).stdout
    if version.startswith("Valkey"):
        return "valkey-9"
    return "redis-8" if int(re.search(r"v=(\d+)", version)[1]) >= 8 else "redis-7.0"


def passes(label, seed, check):
    start = time.monotonic()
    try:
        check()
    except Exception as error:
        reason = str(error) if isinstance(error, Failure) else traceback.format_exc()
        print(f"FAILED  {label} (seed {seed})\n{textwrap.indent(reason, ' ' * 8)}", flush=True)
        return False
    print(f"ok      {label} ({time.monotonic() - start:.2f} s)", flush=True)
    return True


def run_routes(scenario, names):
    """Runs all of them, whichever fail, and returns the names of those that did."""

    def failures_among(routes):
        chosen = (name for name in names if ROUTES[name] in routes)
        return [name for name in chosen if not passes(name, scenario.seed, partial(scenario.run, name, ROUTES[name]))]

    failed = failures_among([*COPYING, *TRUNCATING])
    for name, check in scenario.take_deferred():
        if not passes(f"{name}, mutated", scenario.seed, check) and name not in failed:
            failed.append(name)
    return failed + failures_among(REPLICATING)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", type=program)
    parser.add_argument("server", type=program, help="redis-server of Redis 7.0, Redis 8 or Valkey 9")
    parser.add_argument("--seed", type=int, default=time.time_ns(), help="default: a new one")
    parser.add_argument("--commands", type=int, default=1000, help="random commands at the source; default: 1000")
    parser.add_argument("--only", action="append", choices=ROUTES, metavar="ROUTE", help=", ".join(ROUTES))
    parser.add_argument("--thorough", action="store_true", help="a mutation after every route; --only implies it")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    dialect = dialect_of(options.server)
    names = [name for name in ROUTES if name in (options.only or ROUTES)]
    print(f"{dialect}: --seed {options.seed} --commands {options.commands}", flush=True)
    with tempfile.TemporaryDirectory(prefix="quorate-round-trip-") as home:
        processes = Processes(options.quorate, options.server, home)
        try:
            thorough = options.thorough or bool(options.only)
            failed = run_routes(Scenario(processes, dialect, options.seed, options.commands, thorough), names)
        finally:
            processes.close()
    if failed:
        sys.exit(f"{len(failed)} of {len(names)} routes failed with --seed {options.seed}: {', '.join(failed)}")
    print(f"all {len(names)} routes passed")


if __name__ == "__main__":
    main()
