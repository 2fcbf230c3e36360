"""Helpers that `test_builds.py` shares with other tests."""

from __future__ import annotations

import asyncio
import hashlib
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.control.builds import BUILD_ORDERS, PUSH_BUILD, BuildsRequest, PushBuildRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import (
    ApproveSource,
    PutUser,
    RecordBuild,
    RecordBuildFailure,
    RegisterNode,
)
from stackd.engine.state.sources.builds import wanted_builds
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, PushedImage, UserRole
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.sources.handlers.builds import BuildHandlers
from stackd.manager.sources.handlers.commit_results import CommitHandlers
from stackd.manager.sources.options import SyncOptions
from stackd.spec.builds.recipe import built_name
from tests.explore import virtual_cli
from tests.explore.world import Command
from tests.support.builders.engine import a_node
from tests.support.builders.live_manager import ANN, NODE
from tests.support.builders.planned_source import PlannedSource, app
from tests.unit.manager.auth.stack_limits_support import CI

BUILDER = Principal(kind=PrincipalKind.NODE, name="host1")
DEPLOYER = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="dev"), role=UserRole.DEPLOYER)

SHOP = "services:\n  web: {build: ./src}\n  worker: {image: shop-web}\n"
FILES = {
    ".stackd.yaml": "build: true",
    "shop/stack.yaml": SHOP,
    "shop/src/Dockerfile": "FROM scratch",
    "shop/src/code": "1",
    "blog/stack.yaml": app("blog:1"),
}


def image(content, stack="shop"):
    return built_name(stack, hashlib.sha256(content.encode()).hexdigest())


class Project:
    """A repository with the built stack `shop` and the plain `blog`. An image's content is any text."""

    def __init__(self, manager):
        self.manager = manager
        self.sources = {}
        self._watchers = {}
        manager.sources.sync_now = self._sync_now

    async def start(self, files=None, **options):
        """Add the source `main`, and deploy the first commit with the image `1`."""
        await self.add("main", **options)
        await self.push(FILES | (files or {}))
        await self.build("1")
        return self

    async def add(self, name, **options):
        source = PlannedSource(self.manager, name)
        source.commits = next((other.commits for other in self.sources.values()), source.commits)
        self.sources[name] = await source.add(**options)
        builds = BuildHandlers(self.manager.writer, self._record, lambda source: self._watchers[source].snapshot)
        self.handlers = {**self.manager.handlers, **handlers_of(CommitHandlers(self.manager.writer, source.planner), builds)}
        self.calls = RpcRouter(self.handlers, access=Authorizer(lambda: self.view))
        for user in (CI, DEPLOYER):
            await self.execute(PutUser(name=user.principal.name, role=user.role, limit=user.limit, principal=SYSTEM))

    @property
    def view(self):
        return self.manager.view

    async def execute(self, command):
        await self.manager.writer.execute(command)

    async def _sync_now(self, name, insist=False, **_):
        """Poll with a new watcher, as a new leader would."""
        self._watchers[name] = self.sources[name].watcher()
        await self._watchers[name].sync_now(SyncOptions(force=insist))

    async def poll(self, seconds=60):
        for name in self.sources:
            await self._sync_now(name)
            await asyncio.sleep(seconds)

    async def push(self, files):
        for source in self.sources.values():
            source.commit(files)
        await self.poll()
        return (await source.snapshot()).label

    async def _record(self, key, content, principal, role=UserRole.ADMIN, **fields):
        name = image(content, self.view.builds[key].stack)
        pushed = PushedImage(name=name, content=content, size_bytes=1, pushed_at=self.manager.writer.now)
        await self.execute(RecordBuild(build=key, image=pushed, principal=principal, role=role, **fields))
        return name

    async def build(self, content, source="main", user=ANN, *, is_rebuild=False):
        """Do what `sync --build` does."""
        orders = await self.calls.call(
            BUILD_ORDERS, BuildsRequest(source=source, is_rebuild=is_rebuild, level=FEATURE_LEVEL), user
        )
        for order in orders.items:
            await self.calls.call(PUSH_BUILD, PushBuildRequest(build=order.build, content=content, replaces=is_rebuild), user)
        await self.poll()
        return [order.services for order in orders.items]

    def wanted(self, source="main"):
        return wanted_builds(self.view, self.view.sources[source])

    async def run_builder(self, content, source="main"):
        (build,) = self.wanted(source)
        await self._record(build.key, content, BUILDER)
        await self.poll()

    async def fail_builder(self):
        (build,) = self.wanted()
        lines = ("no such file",)
        await self.execute(
            RecordBuildFailure(build=build.key, attempt=build.attempt, error="exit code 1", last_lines=lines, principal=BUILDER)
        )

    async def approve(self, source="main"):
        await self.execute(ApproveSource(name=source, commit=self.view.source_statuses[source].seen, principal=ANN.principal))
        await self.poll()

    def image(self, service="shop_web"):
        row = self.view.service_named(service)
        return row and self.view.specs[row.spec].spec.container.image

    def tasks(self):
        return {task.id for task in self.view.tasks.values()}

    def waits(self, source="main"):
        return [(wait.stack, wait.reason) for wait in self.view.source_statuses[source].waits]

    async def run(self, line, code, user=ANN):
        command = Command(line.split())
        client = SimpleNamespace(
            call=lambda *given: self.calls.call(*given, user), stream=lambda *given: self.calls.stream(*given, user)
        )
        await asyncio.wait_for(virtual_cli.run_command(command, client), 900)
        assert command.exit_code == code, command.output
        return " ".join(command.output.split())

    async def refusal(self, attempt):
        with pytest.raises(StackdError) as raised:
            await attempt
        return raised.value.code


async def register(project, number, machine="x86_64", hostname=""):
    """Make a further node join, or describe itself anew."""
    description = replace(project.view.node_statuses[NODE].description, hostname=hostname or f"host{number}", arch=machine)
    await project.manager.submit(RegisterNode(id=f"node{number}", description=description, node=a_node(number)))


async def pipeline(manager, settings="", **production):
    project = Project(manager)
    await project.add("staging", environment="staging", suffix="-staging")
    await project.add("main", environment="production", after="staging", after_time_ns=10 * MINUTE, **production)
    await project.push(
        FILES | {".stackd.yaml": f"{{build: true, {settings} environments: {{staging: {{}}, production: {{}}}}}}"}
    )
    await project.build("1", "staging")
    await project.poll(700)
    return project
