"""What a user types and reads in a `Run`, outside of its steps."""

import shlex

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from tests.explore.operations import commit
from tests.explore.shapes import Build


async def enter(run, line):
    command = await run.world.start(*shlex.split(line))
    for _ in range(200):
        if command.exit_code is not None:
            break
        await run.wait(1)
    return command


async def hints_of(run, kind):
    return [one.next for one in (await run.world.call(STATUS, Empty())).problems if one.kind == kind]


async def release(run, kind):
    await commit(run, run.release._replace(build=Build(len(run.commits), kind)))
    await run.wait(30)
