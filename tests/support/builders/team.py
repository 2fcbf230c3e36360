"""A team that types real commands against a live manager and an in-memory repository, in virtual time."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace

from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.engine.admit.inputs import PutUser
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.handlers.commit_results import CommitHandlers
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.watching.watcher import SourceWatcher
from tests.explore import virtual_cli
from tests.explore.world import Command
from tests.support.builders.live_manager import ANN, at_once
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.simulator.loop import VirtualClock
from tests.unit.manager.auth.stack_limits_support import CI


class Team:
    """Runs commands against the source `main`, which has `shop` and `blog`. The user CI is limited to `shop`."""

    async def start(self, manager, settings, options):
        self.manager, self.source = manager, await PlannedSource(manager).add(**options)
        deployer = SourceDeployer(manager.writer, manager.key, off_loop=at_once)
        watcher = SourceWatcher("main", self.source, deployer, VirtualClock())

        def sync_now(_name, insist, **_):
            return watcher.sync_now(SyncOptions(force=insist))

        manager.sources.sync_now = sync_now
        self.handlers = {**manager.handlers, **handlers_of(CommitHandlers(manager.writer, self.source.planner))}
        self.calls = RpcRouter(self.handlers, access=Authorizer(lambda: manager.view))
        await manager.writer.execute(PutUser(name="ci", role=CI.role, limit=CI.limit, principal=ANN.principal))
        await self.push(shop=app(), blog=app())
        if settings:
            await self.push(**{".stackd": settings})
        return self

    async def commit(self, **stacks):
        self.source.commit({f"{name}.yaml": text for name, text in stacks.items()} | {"log": str(len(self.source.commits))})
        return (await self.source.snapshot()).label

    async def push(self, **stacks):
        commit = await self.commit(**stacks)
        await self.run("sync main")
        await asyncio.sleep(60)
        return commit

    async def run(self, line, code=None, user=ANN):
        command = Command(line.split())
        client = SimpleNamespace(
            call=lambda *given: self.calls.call(*given, user), stream=lambda *given: self.calls.stream(*given, user)
        )
        await asyncio.wait_for(virtual_cli.run_command(command, client), 900)
        assert code in (None, command.exit_code), command.output
        return command.output

    async def wait(self, commit, code, more="", user=ANN):
        return await self.run(f"sync main --wait --commit {commit} {more}", code, user)

    async def read(self, line, user=ANN):
        return json.loads(await self.run(f"{line} -o json", 0, user))


ROLLS_BACK = "deploy: {update_config: {failure_action: rollback}}"


def migrated_app(image, migration, more=""):
    """Return a stack file whose `web` waits for the job `migrate`."""
    web = app(image, "depends_on: {migrate: {condition: service_completed_successfully}}, " + more)
    return web + f"  migrate: {{image: '{migration}', deploy: {{mode: replicated-job, restart_policy: {{condition: none}}}}}}\n"
