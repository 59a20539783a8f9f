"""pydocket, whose scripts publish each change of a task, on the server at argv[1]. Any failure is an exception."""

import asyncio
import sys
from datetime import datetime, timedelta, timezone

from docket import ConcurrencyLimit, Docket, Retry, Worker

PATIENCE_S = 60
THREE_ATTEMPTS = Retry(attempts=3)
ONE_AT_A_TIME = ConcurrencyLimit("group", max_concurrent=1)
ran = []


async def double(number):
    return number * 2


async def note(text):
    ran.append(text)


async def succeed_at_third(retry=THREE_ATTEMPTS):
    if retry.attempt < 3:
        raise ValueError("too early")
    return retry.attempt


async def exclusive(group, limit=ONE_AT_A_TIME):
    ran.append("in")
    await asyncio.sleep(0.02)
    ran.append("out")


def after(seconds):
    return datetime.now(timezone.utc) + timedelta(seconds=seconds)


async def main():
    quick = timedelta(milliseconds=20)
    async with Docket(name="tasks", url=f"redis://{sys.argv[1]}/0") as docket:
        for task in (double, note, succeed_at_third, exclusive):
            docket.register(task)
        async with Worker(docket, minimum_check_interval=quick, scheduling_resolution=quick) as worker:
            # A result is announced to who waits for it by a published message.
            executions = [await docket.add(double)(number) for number in range(10)]
            executions.append(await docket.add(succeed_at_third)())
            results = asyncio.gather(*(execution.get_result() for execution in executions))
            await docket.add(note, when=after(3600), key="cancelled")("cancelled")
            await docket.add(note, when=after(3600), key="replaced")("replaced")
            await docket.cancel("cancelled")
            await docket.replace(note, after(0.2), "replaced")("delayed")
            await worker.run_until_finished()
            assert await results == [*range(0, 20, 2), 3]
            assert ran == ["delayed"], ran
            ran.clear()
            for _ in range(3):
                await docket.add(exclusive)(group=1)
            await worker.run_until_finished()
            assert ran == ["in", "out"] * 3, ran
    print("pydocket: all well")


asyncio.run(asyncio.wait_for(main(), PATIENCE_S))
