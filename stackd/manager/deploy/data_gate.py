"""Takes a user's commands past the data in containers: a fresh look at the tasks that they replace, and then the question.

A restart, a drain and a rollback only get the look. They give up no data, or are never held, but the engine must know of it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.engine.admit.inputs import (
    ForceUpdate,
    Input,
    PauseService,
    RepairStacks,
    RestoreStacks,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
    UpdateFile,
    UpdateNode,
)
from stackd.engine.forecast import forecast
from stackd.engine.state.model import SpecRow, Task
from stackd.engine.state.values import Availability
from stackd.engine.state.view import View
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.data_paths.hidden_files import kept_under_new_images
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.deploy.dropped_files import Step
from stackd.manager.deploy.planned_steps import (
    affected_tasks,
    command_steps,
    content_steps,
    data_question,
    deployment_steps,
    retry_step,
)


class DataGate:
    """The gate for commands that aren't deployments. Those ask about their `deployment_steps` themselves."""

    def __init__(self, writer: Writer, paths: PathInspector) -> None:
        self._writer = writer
        self._paths = paths
        self.look = paths.look

    async def execute(self, *commands: Input) -> None:
        """Submit commands like `Writer.execute`, if they pass."""
        await self.check(*commands)
        await self._writer.execute(*commands)

    async def check(self, *commands: Input) -> None:
        """Raise Refused if the commands would give up data in a container, or hide a new image's files behind a volume."""
        view = self._writer.view
        await self.look.at((*affected_tasks(view, _steps(view, commands)), *_replaced_unasked(view, commands)))
        view = self._writer.view
        by_hand = (step for step in _steps(view, commands) if not step.key)  # a repair returns to what has passed already
        hidden = await self._paths.find_hidden_files(list(kept_under_new_images(view, by_hand)), may_fetch=True)
        view = self._writer.view
        question = data_question(view, _steps(view, commands), [hazard for _, hazard in hidden])
        if question is None:
            return
        for reply in forecast(self._writer.store.fork(), commands, view.now, ahead=False).replies:
            accepted(reply)  # nobody should move data for a command that is refused anyway
        raise question


def _steps(view: View, commands: Sequence[Input]) -> Iterator[Step]:
    staged: dict[SpecDigest, SpecRow] = {}
    for command in commands:
        match command:
            case StageContent():
                staged.update((row.digest, row) for row in command.specs)
            case SetSpec() if (service := view.service_named(command.name)) is not None:
                if (row := staged.get(command.spec) or view.specs.get(command.spec)) is not None:
                    yield from command_steps(view, service, row.spec, command.settings)
            case ScaleService() if (service := view.service_named(command.name)) is not None:
                if (row := view.specs.get(service.submitted.spec)) is not None:
                    yield Step(service, row.spec, replace(service.submitted.settings, replicas=command.replicas))
            case PauseService(resume=True) if (service := view.service_named(command.name)) is not None:
                yield retry_step(view, service)
            case RepairStacks():
                yield from deployment_steps(view, command.stacks, ())
            case UpdateFile():
                yield from content_steps(view, {(command.kind, command.file.name): command.file.digest})


def _replaced_unasked(view: View, commands: Sequence[Input]) -> Iterator[Task]:
    for command in commands:
        match command:
            case ForceUpdate() | RollbackService() if (service := view.service_named(command.name)) is not None:
                yield from view.each_task_of_service(service.id)
            case SetSpec() if (service := view.service_named(command.name)) is not None and command.spec != service.spec:
                yield from view.each_task_of_service(service.id)  # it may be a restart with new settings
            case UpdateNode(availability=Availability.DRAIN):
                yield from view.tasks_of_node(command.id)
            case RestoreStacks():
                yield from affected_tasks(view, deployment_steps(view, command.stacks, (), removed=command.prune))
