"""The question before applications are removed: what goes, and which volumes stay."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click

from stackd.api.control.service import SERVICES, STATUS, ListRequest
from stackd.api.control.volumes import VOLUMES
from stackd.api.rpc.method import Empty
from stackd.api.views import SourceView, StackView, StatusView, VolumeView
from stackd.base.control_characters import escape_line
from stackd.base.errors import NotFound, Refused
from stackd.cli.core.confirm import confirm
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.core.width import wrap


def confirm_stack_removal(invocation: Invocation, daemon: Daemon, names: Sequence[str], *, override: bool) -> None:
    """Ask before stacks are removed. What the cluster would refuse is refused without a question."""
    status = daemon.call(STATUS, Empty())
    stacks = [stack for stack in status.stacks if stack.name in names]
    for stack in stacks:
        if stack.source and not override:
            message = f'stack "{stack.name}" is owned by source "{stack.source}"'
            raise Refused("deploy.owned", message, hint=owned_stack_hint(status, stack.name))
    _print_effects(invocation, daemon, stacks, status)
    volumes = "Volumes are kept."
    if previews := ", ".join(stack.name for stack in stacks if _is_preview(status, stack)):
        volumes = f"The volumes of the preview stack {previews} are deleted."
    confirm(invocation, f"Stop and remove all services of {', '.join(names)}? {volumes}", yes=False)


def confirm_source_removal(invocation: Invocation, daemon: Daemon, names: Sequence[str]) -> None:
    """Ask before sources are removed with their stacks. What the cluster would refuse is refused without a question."""
    status = daemon.call(STATUS, Empty())
    _check_removable(status.sources, names)
    previews = [source.name for source in status.sources if source.preview_of in names]
    stacks = [stack for stack in status.stacks if stack.source in (*names, *previews)]
    _print_effects(invocation, daemon, stacks, status)
    question = f"Remove source {', '.join(names)}"
    if stacks:
        question += f", and all services of {', '.join(stack.name for stack in stacks)}"
    confirm(invocation, f"{question}?", yes=False)


def owned_stack_hint(status: StatusView, name: str) -> str | None:
    """Return the way to remove a source's stack, and no other."""
    stack = next((stack for stack in status.stacks if stack.name == name), None)
    if stack is None:
        return None
    if any(source.name == stack.source and source.stacks == (name,) for source in status.sources):
        return f"run `stackd source rm {stack.source} --with-stacks` to remove both"
    return f"delete {stack.file or 'its file'} in the source"


def _check_removable(sources: Sequence[SourceView], names: Sequence[str]) -> None:
    from stackd.engine.admit.commands.sources.promotion import followed_refusal  # on demand: it imports the engine

    known = {source.name for source in sources}
    for name in names:
        if name not in known:
            raise NotFound("source.not_found", f'source "{name}" not found', hint="run `stackd source ls` to list sources")
    for source in sources:
        if source.after in names and source.name not in names:
            reply = followed_refusal(source.after, source.name).reply
            raise Refused(reply.code, reply.message, hint=reply.hint)


def _print_effects(invocation: Invocation, daemon: Daemon, stacks: Sequence[StackView], status: StatusView) -> None:
    volumes = daemon.call(VOLUMES, Empty()).items
    for stack in stacks:
        services = {service.name for service in daemon.call(SERVICES, ListRequest(stack=stack.name)).items}
        for line in _effects(stack, services, status, volumes):
            click.echo(wrap(escape_line(line)), err=invocation.live)


def _effects(stack: StackView, services: set[str], status: StatusView, volumes: Sequence[VolumeView]) -> Iterator[str]:
    yield f"{stack.name}:"
    if services:
        yield f"  removes the services {', '.join(sorted(services))}"
    if served := sorted({route.name for route in status.names if route.service in services}):
        yield f"  stops serving {', '.join(served)}"
    yield "  removes its networks, configs and secrets, once no other stack uses them"
    for volume in volumes:
        is_own = volume.name.startswith(f"{stack.name}_")
        is_mounted = any(user in services or user.rpartition(".")[0] in services for user in volume.used_by)
        if is_mounted or (is_own and not volume.used_by):
            verb = "deletes" if _is_preview(status, stack) and is_own else "keeps"
            yield f"  {verb} the volume {volume.name} on {volume.node}"


def _is_preview(status: StatusView, stack: StackView) -> bool:
    return stack.preview is not None or any(source.preview_of for source in status.sources if source.name == stack.source)
