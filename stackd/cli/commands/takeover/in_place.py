"""The takeover of `stackd apply --in-place`, from Compose and from Swarm."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

import click
from msgspec import structs

from stackd.api.control.service import ApplyRequest
from stackd.api.views import PlanView
from stackd.cli.commands.takeover.from_compose import containers_in_place, in_place_lines, offer_containers, replaced_names
from stackd.cli.commands.takeover.from_swarm import SwarmMigration
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.stack_loading import StackFile


class InPlaceTakeover:
    """The containers that run the stacks of `files` today. Implements `stackd.cli.apply.interfaces.Takeover`."""

    def __init__(
        self, invocation: Invocation, daemon: Daemon, files: Sequence[StackFile], plan: PlanView, *, detach: bool
    ) -> None:
        self._invocation, self._daemon = invocation, daemon
        from_compose = containers_in_place(daemon, files, plan)
        self._offered = files if from_compose else ()
        self._swarm = SwarmMigration(daemon, files)
        if self._swarm and detach:
            raise click.UsageError(
                "--detach cannot be used when migrating from Swarm, because this command performs the handover"
            )
        self._containers = (*from_compose, *(self._swarm.containers if self._swarm else ()))

    def describe(self) -> Sequence[str]:
        return list(in_place_lines(self._containers, self._invocation.now()))

    def replaced(self) -> Sequence[str]:
        return replaced_names(self._containers)

    def adapt(self, request: ApplyRequest) -> ApplyRequest:
        homes = self._swarm.volume_affinities if self._swarm else ()
        return structs.replace(request, as_written=request.as_written or bool(self._containers), homes=homes)

    @contextmanager
    def offering(self) -> Iterator[None]:
        with offer_containers(self._daemon, self._offered), self._swarm.register_successors() if self._swarm else nullcontext():
            yield

    @contextmanager
    def handing_over(self) -> Iterator[None]:
        with self._swarm.handing_over(self._invocation) if self._swarm else nullcontext():
            yield
        self._swarm.finish()
