"""How long clients are affected when a link between running nodes breaks, beside etcd.

Each measurement has a new cluster on a new network, and its fault is never repaired.
"""

import asyncio
import itertools
import math
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Optional

from . import harness, network
from .network import Host
from .network_clusters import BROKEN_CONNECTION, KEY, Cluster, Etcd, Quorate

PATIENCE_S = 15
PACKET_BYTES_MAX = 1400
LARGE_VALUE = "x" * 2000
WRITE_INTERVAL_S = 0.02
# Lets the large write enter the leader's log before any small one.
HEAD_START_S = 0.05
# A few writes can pass before a fault takes hold, so they have resumed only once they go on for this long.
STEADY_S = 3
PAUSE_S = 0.5
# Bounds a whole measurement, with the requests that prepare it.
ROUND_TIMEOUT_S = 180
ABSENT = "–"


@dataclass
class Outcome:
    # Infinite if nothing happened within `PATIENCE_S`.
    seconds: float
    ending: str
    errors: list[str] = field(default_factory=list)


async def timed(wait: Awaitable[str], since: float) -> Outcome:
    try:
        ending = await asyncio.wait_for(wait, since + PATIENCE_S - time.monotonic())
    except asyncio.TimeoutError:
        return Outcome(math.inf, "gave up")
    return Outcome(time.monotonic() - since, ending)


async def attempt(request: Awaitable[str]) -> str:
    """The error of a request, counting a broken connection as one."""
    try:
        return await request
    except BROKEN_CONNECTION as error:
        return f"disconnected: {error}"


def steady_since(successes: Sequence[float]) -> Optional[float]:
    """The first of the ascending times `successes` from which they go on for `STEADY_S` without a pause."""
    first = previous = -math.inf
    for at in successes:
        if at - previous > PAUSE_S:
            first = at
        if at - first >= STEADY_S:
            return first
        previous = at
    return None


async def writes_resume(cluster: Cluster, leader: Host, followers: list[Host]) -> Outcome:
    """Writes overlap, so that one that is lost with the old leader does not hide the new one."""
    since = time.monotonic()
    large = asyncio.create_task(attempt(cluster.write(leader, KEY, LARGE_VALUE)))
    writes: list[asyncio.Task[str]] = []
    successes: list[float] = []

    async def write(host: Host) -> str:
        if not (error := await attempt(cluster.write(host, "small", "1"))):
            successes.append(time.monotonic() - since)
        return error

    await asyncio.sleep(HEAD_START_S)
    while (resumed := steady_since(successes)) is None and time.monotonic() - since < PATIENCE_S + STEADY_S:
        writes.append(asyncio.create_task(write(followers[len(writes) % len(followers)])))
        await asyncio.sleep(WRITE_INTERVAL_S)
    answered, unanswered = await asyncio.wait(writes, timeout=PATIENCE_S)
    large.cancel()
    errors = [error for task in answered if (error := task.result())] + ["no reply"] * len(unanswered)
    return Outcome(math.inf, "gave up", errors) if resumed is None else Outcome(resumed, "written", errors)


async def leader_loses_large_packets(cluster: Cluster) -> Outcome:
    (leader,), followers = await cluster.settled()
    network.drop_large_packets(leader, PACKET_BYTES_MAX)
    return await writes_resume(cluster, leader, followers)


async def leader_port_is_blocked(cluster: Cluster) -> Outcome:
    (leader,), followers = await cluster.settled()
    network.block_port(leader, cluster.peer_port)
    return await writes_resume(cluster, leader, followers)


async def follower_loses_large_packets(cluster: Cluster) -> Outcome:
    (leader,), (follower, _) = await cluster.settled()
    async with cluster.watching(follower) as notice:
        network.drop_large_packets(follower, PACKET_BYTES_MAX)
        if error := await cluster.write(leader, KEY, LARGE_VALUE):
            raise RuntimeError(f"{cluster.name} refused a write although it has a quorum: {error}")
        return await timed(notice(), time.monotonic())


async def followers_are_cut(cluster: Quorate) -> Outcome:
    _, (one, other) = await cluster.settled()
    async with cluster.subscribed(one, "channel") as notice:
        network.cut(one, other)
        publish = asyncio.create_task(attempt(cluster.error_of(other, "PUBLISH", "channel", "text")))
        outcome = await timed(notice(), time.monotonic())
    error = await publish
    outcome.errors = [error] if error else []
    return outcome


async def leaders_are_cut(cluster: Quorate) -> Outcome:
    (one, other), _ = await cluster.settled()
    errors = []

    async def write_both() -> str:
        # The slots are 3300 and 15495, one in each half. Overlapping attempts would wait for each other's locks.
        while error := await attempt(cluster.error_of(one, "MSET", "b", "1", "a", "1")):
            errors.append(error)
            await asyncio.sleep(WRITE_INTERVAL_S)
        return "written"

    await write_both()
    errors.clear()
    network.cut(one, other)
    outcome = await timed(write_both(), time.monotonic())
    outcome.errors = errors
    return outcome


@dataclass(frozen=True)
class Fault:
    title: str
    until: str
    measure: Callable[[Any], Coroutine[Any, Any, Outcome]]
    systems: tuple[type[Cluster], ...] = (Quorate, Etcd)
    groups: int = 1


FAULTS = [
    Fault("the leader's links drop large packets", "writes through the followers resume", leader_loses_large_packets),
    Fault("the leader's peer port is blocked", "writes through the followers resume", leader_port_is_blocked),
    Fault("a follower's links drop large packets", "its client is notified of a write", follower_loses_large_packets),
    Fault("two followers are cut from each other", "a subscriber is served or disconnected", followers_are_cut,
          (Quorate,)),
    Fault("two groups' leaders are cut from each other", "an `MSET` over both groups succeeds", leaders_are_cut,
          (Quorate,), groups=2),
]


def measure(fault: Fault, system: type[Cluster], binary: Path, logs: Optional[Path]) -> Outcome:
    with ExitStack() as stack:
        folder = logs or Path(harness.directory(stack))
        folder.mkdir(parents=True, exist_ok=True)
        cluster = system(stack, binary, folder, fault.groups)
        outcome = asyncio.run(asyncio.wait_for(fault.measure(cluster), ROUND_TIMEOUT_S))
        # A crash would pass for a disconnect, or speed up an election.
        cluster.check_running()
        return outcome


def in_ms(seconds: float) -> str:
    return f"{1000 * (seconds if math.isfinite(seconds) else PATIENCE_S):,.0f}" + "+" * math.isinf(seconds)


def summary(outcomes: Sequence[Outcome]) -> list[str]:
    """The median and the range."""
    if not outcomes:
        return [ABSENT, ABSENT]
    seconds = sorted(outcome.seconds for outcome in outcomes)
    ends = dict.fromkeys([in_ms(seconds[0]), in_ms(seconds[-1])])
    return [in_ms(statistics.median(seconds)), " to ".join(ends)]


def report(quorate: Path, etcd: Path, rounds: int, logs: Optional[Path]) -> None:
    """Prints the table, and each measurement on standard error."""
    binaries: dict[type[Cluster], Path] = {Quorate: quorate, Etcd: etcd}
    harness.header("Fault", "Until", "quorate, ms", "Range", "Errors", "etcd, ms", "etcd's range")
    for fault in FAULTS:
        outcomes: dict[type[Cluster], list[Outcome]] = {Quorate: [], Etcd: []}
        for number, system in itertools.product(range(1, rounds + 1), fault.systems):
            name = f"{fault.measure.__name__}-{system.name}-{number}"
            outcome = measure(fault, system, binaries[system], logs / name if logs else None)
            outcomes[system].append(outcome)
            errors = (f"; {outcome.errors.count(error)} × {error}" for error in sorted(set(outcome.errors)))
            print(f"{name}: {outcome.ending}, {in_ms(outcome.seconds)} ms{''.join(errors)}", file=sys.stderr)
        error_count = sum(len(outcome.errors) for outcome in outcomes[Quorate])
        harness.row(fault.title, fault.until, *summary(outcomes[Quorate]), error_count, *summary(outcomes[Etcd]))
