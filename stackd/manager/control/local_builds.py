"""Adds the nodes' present local builds to the commands with which a user starts tasks. The engine decides on them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from stackd.engine.admit.commands.services.stops import affected_services
from stackd.engine.admit.inputs import ForceUpdate, Input, SetStopped, StartRun
from stackd.engine.admit.refusal import refusals_as_errors
from stackd.engine.state.images.local_builds import with_local_build
from stackd.engine.state.view import View
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.views.images.newer_images import kept_build_warnings


async def with_local_builds(view: View, tags: TagResolver, commands: Iterable[Input]) -> list[Input]:
    """Return the commands to submit in place of `commands`. Raises the refusal of a start with an unknown name."""
    completed: list[Input] = []
    for command in commands:
        match command:
            case ForceUpdate() | StartRun():
                completed.append(replace(command, build=await tags.local_build(command.name)))
            case SetStopped(stopped=False):
                completed += [*await _updates_before(view, tags, command), command]
            case _:
                completed.append(command)
    return completed


def build_warnings(view: View, commands: Iterable[Input]) -> Iterator[str]:
    """Yield a warning for each of the commands that will keep an older build."""
    for command in commands:
        if isinstance(command, ForceUpdate | StartRun) and (service := view.service_named(command.name)):
            yield from kept_build_warnings(view, service, command.build)


async def _updates_before(view: View, tags: TagResolver, start: SetStopped) -> list[ForceUpdate]:
    """Return the updates that give new builds to the services which are started. No job runs again for that."""
    with refusals_as_errors():
        starting = [service for service in affected_services(view, start) if service.stop and not service.iteration]
    updates = []
    for service in starting:
        build = await tags.local_build(service.name)
        row = view.specs.get(service.spec)
        if row is not None and with_local_build(view, service, row.spec, build) != row.spec:
            updates.append(ForceUpdate(name=service.name, principal=start.principal, build=build))
    return updates
