"""A fake git source with hand-made commits, for a live manager."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec
import pytest

from stackd.base.errors import Problem, SpecErrors, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutSource, RaiseLevel, ReportTasks
from stackd.engine.state.model import Source
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.gitops.git.mirror import Commit
from stackd.gitops.settings.file import NO_SETTINGS
from stackd.gitops.snapshot import BrokenStack, SourceSnapshot
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.watching.watcher import SourceWatcher
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.load import LoadedStack
from stackd.spec.stack import ServiceSpec
from tests.support.builders.live_manager import NODE, LiveManager, at_once
from tests.support.simulator.loop import VirtualClock
from tests.support.simulator.stacks import a_service, a_stack


class Repository:
    """A fake git source whose commits have chosen labels. `poll` syncs it with a fresh watcher, as a new leader would."""

    def __init__(self, manager: LiveManager) -> None:
        self.manager = manager
        self.commit = SourceSnapshot(label="")
        self.settings = NO_SETTINGS
        self.error: StackdError | None = None
        self.between: tuple[Commit, ...] = ()

    async def follow(self) -> None:
        await self.manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await self.manager.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))

    async def push(self, label: str, *, privileged: bool = False, settle: bool = True, **images: str) -> None:
        stacks = [a_stack(name, _service(image, privileged=privileged)) for name, image in images.items()]
        loaded = tuple(LoadedStack(one, SourceMap(), (), f"{one.name}.yaml", ()) for one in stacks)
        self.commit = self._made(label, stacks=loaded, settings=self.settings)
        await self.poll()
        if settle:
            await self.manager.until(self.converged)

    async def refuse(self, label: str, problem: Problem) -> None:
        """Push a commit with an invalid stack file to the fake git source."""
        self.commit = self._made(label, problems=(problem,))
        with pytest.raises(SpecErrors):
            await self.poll()

    async def skip(self, label: str, stack: str, problem: Problem) -> None:
        """Push a commit whose only stack has an error."""
        self.commit = self._made(label, broken=(BrokenStack(f"{stack}.yaml", stack, problem),))
        with suppress(StackdError):
            await self.poll()

    def _made(self, label: str, **content: Any) -> SourceSnapshot:
        async def overtaken(_known: str) -> tuple[Commit, ...]:
            return self.between

        return SourceSnapshot(label=label, author="Ann", subject=f"make {label}", commits_since=overtaken, **content)

    def converged(self) -> bool:
        return all(row.finished_at for row in self.manager.view.revisions.values())

    async def poll(self) -> None:
        await self.watcher().sync_now()

    def watcher(self) -> SourceWatcher:
        deployer = SourceDeployer(self.manager.writer, self.manager.key, _on_the_only_manager, off_loop=at_once)
        return SourceWatcher("main", self, deployer, VirtualClock())

    def images(self) -> dict[str, str]:
        view = self.manager.view
        rows = {service.name: view.specs.get(service.spec) for service in view.services.values() if not service.removing}
        return {name: row.spec.container.image for name, row in rows.items()}

    async def snapshot(self) -> SourceSnapshot:
        if self.error is not None:
            raise self.error
        return self.commit


async def _on_the_only_manager(contents: object) -> None:
    """Replicate mounted files, which takes nothing with one manager."""


def _service(image: str, *, privileged: bool) -> ServiceSpec:
    service = a_service(image=image, monitor_seconds=1.0)
    container = msgspec.structs.replace(service.task.container, privileged=privileged)
    return msgspec.structs.replace(service, task=msgspec.structs.replace(service.task, container=container))


class FaultyNode(LiveManager):
    """A live manager on whose node tasks with an image in `broken`, at first only `bad`, fail as soon as they start.

    Those of the images `migration:TAG` complete.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.broken = {"bad"}

    def _operate(self, task_id: str) -> None:
        task = self.view.tasks.get(task_id)
        status = self.view.statuses.get(task_id)
        spec = self.view.specs.get(task.spec) if task is not None else None
        if status and spec and spec.spec.container.image.startswith("migration:") and status.state is TaskState.RUNNING:
            completed = msgspec.structs.replace(status, state=TaskState.COMPLETE, exit_code=0)
            self._group.create_task(self._report(ReportTasks(node_id=NODE, statuses=(completed,))))
            return None
        if (
            status is None
            or spec is None
            or spec.spec.container.image not in self.broken
            or status.state is not TaskState.READY
        ):
            return super()._operate(task_id)
        failed = msgspec.structs.replace(status, state=TaskState.FAILED, message="exit 1", last_lines=("no such table",))
        self._group.create_task(self._report(ReportTasks(node_id=NODE, statuses=(failed,))))
        return None
