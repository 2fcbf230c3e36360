"""What happens to `blog`, a second stack in the same repository and cluster. None of it may affect `app`."""

import asyncio
from contextlib import suppress
from functools import partial

from stackd.api.control.service import SYNC, SyncRequest
from stackd.base.errors import StackdError
from tests.explore.operations import accepted, deploy_files, operation, push
from tests.explore.shapes import NEIGHBOUR, SOURCE, STAGING, Build, neighbour_files

BUSY_DEPLOYMENTS = 120
"""More than twice as many as a history lists."""

EVENTS = []
"""The names of this module's operations."""

JOINING_EVENTS = []
"""Those that change `blog` in the next commit of `app`. With `revert_group: all`, they may harm it."""


def event(name, when=lambda run: True):
    EVENTS.append(f"{NEIGHBOUR}-{name}")
    return operation(EVENTS[-1], lambda run: run.shape.has_neighbour and when(run))


def _uses_git(run):
    return not run.shape.is_applied


async def _commit(run, files):
    run.other_files |= files
    if run.shape.is_applied:
        await deploy_files(run, run.other_files, "--detach")
    else:
        push(run, run.release)
        await run.world.call(SYNC, SyncRequest(source=STAGING if run.shape.has_staging else SOURCE, only_news=True))  # a poll


async def release(run, kind):
    await _commit(run, neighbour_files(run.world.program, Build(100 + len(run.steps), kind)))


for _kind in ("good", "crash"):
    event(_kind)(partial(release, kind=_kind))
event("readme", _uses_git)(partial(_commit, files={"README.md": "text"}))


@event("data-hold", _uses_git)
async def rename_volume(run):
    await _commit(run, neighbour_files(run.world.program, Build(), volume="pages"))
    await run.wait(30)
    with suppress(StackdError):  # the sync reports the stack that it holds
        await _commit(run, neighbour_files(run.world.program, Build(), volume="texts"))


async def join_next_commit(run, kind):
    run.joining_files = neighbour_files(run.world.program, Build(100 + len(run.steps), kind))
    run.other_files |= run.joining_files


for _kind in ("good", "crash", "unplaceable"):
    event(f"joins-{_kind}")(partial(join_next_commit, kind=_kind))
    JOINING_EVENTS.append(EVENTS[-1])


@event("typo", _uses_git)
async def commit_invalid_file(run):
    with suppress(StackdError):  # the sync reports the stack that it has skipped
        await _commit(run, {f"{NEIGHBOUR}/stack.yaml": "services: {site: {imgae: x}}"})


@event("late-image", _uses_git)
async def release_without_its_image(run):
    run.world.published_at[100 + len(run.steps)] = float("inf")
    await release(run, "good")


@event("stop")
async def stop_and_release(run):
    await accepted(run, "stop", NEIGHBOUR, *[f"{NEIGHBOUR}-{STAGING}"] * run.shape.has_staging)
    await run.wait(3)
    await release(run, "good")


@event("breaks")
async def break_by_itself(run):
    run.world.break_programs(NEIGHBOUR, float("inf"))


@event("rollback")
async def release_and_roll_back(run):
    await release(run, "good")
    await run.wait(60)
    await accepted(run, "rollback", NEIGHBOUR, "--yes", "--detach")


@event("busy")
async def deploy_often(run):
    """Change a label many times, which is the cheapest deployment."""
    for number in range(BUSY_DEPLOYMENTS):
        await _commit(run, neighbour_files(run.world.program, Build(), label=str(number)))
        await asyncio.sleep(0.1)
