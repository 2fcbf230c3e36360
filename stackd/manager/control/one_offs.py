"""Handler that runs a one-off command with the settings of a service.

The command's task is prepared, the client is attached to it, and only then is it started. So no output or input is lost.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

from stackd.api.agent.exec import CommandRequest
from stackd.api.agent.task_request import HEAD
from stackd.api.control.exec import ExecPiece, check_terminal_size
from stackd.api.control.runs import NOTICE, RUN_COMMAND, RunCommandRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import Duration
from stackd.engine.admit.inputs import ReleaseOneOff, StartOneOff, StopRun
from stackd.engine.orchestrate.triggered_jobs import current_run
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.images.local_builds import LocalBuild
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View
from stackd.manager.control.exec import ExecHandlers
from stackd.manager.control.runs import RETRY_SECONDS, wait_for_entry
from stackd.manager.core.lookup import find_service
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.jobs.results import Outcome, outcome_of
from stackd.manager.views.images.newer_images import kept_build_warnings
from stackd.manager.views.services.runs import wait_reason
from stackd.spec.volumes.mount_kinds import NAMED_VOLUMES, writes_to

log = logging.getLogger(__name__)

NAME_LENGTH = 52
"""Length to which a service's name is cut in the name of a one-off job, so that this fits into a DNS label."""


class OneOffHandlers:
    """RPC handler for one-off commands. Their input arrives through `execs`, like that of `stackd exec`."""

    def __init__(self, writer: Writer, execs: ExecHandlers, tags: TagResolver) -> None:
        self._tags = tags
        self._writer = writer
        self._execs = execs
        self._stops: set[asyncio.Task[None]] = set()

    @handles(RUN_COMMAND)
    async def run(self, request: RunCommandRequest, caller: Caller) -> AsyncIterator[ExecPiece]:
        check_terminal_size(request.rows, request.columns)
        origin = find_service(self._writer.view, request.name)
        name = f"{origin.name[:NAME_LENGTH]}-run-{secrets.token_hex(3)}"
        build = await self._tags.local_build(origin.name)
        needs_stop = not request.detached
        try:
            await self._writer.execute(_command(name, origin, request, caller, build))
            job = find_service(self._writer.view, name)
            yield ExecPiece(task=name)
            if warning := _shared_volume_warning(self._writer.view, origin):
                yield _notice(warning)
            for warning in kept_build_warnings(self._writer.view, origin, build):
                yield _notice(f"warning: {warning}")
            if request.detached:
                yield ExecPiece(is_over=True, exit_code=0)
                return
            async with aclosing(self._attend(job, request, caller)) as pieces:
                async for piece in pieces:
                    needs_stop = not piece.is_over
                    yield piece
        finally:
            if needs_stop:  # this call may have been cancelled, so the stop is a task of its own
                self._stops.add(stop := asyncio.create_task(self._stop(name, caller), name=f"stop {name}"))
                stop.add_done_callback(self._stops.discard)

    async def _attend(self, job: Service, request: RunCommandRequest, caller: Caller) -> AsyncGenerator[ExecPiece]:
        """Yield the output of a one-off job, and then its outcome."""
        told, is_attached = "", False
        while True:
            view, index = self._writer.view, self._writer.applied.index
            if (outcome := outcome_of(view, job.id, job.iteration)) is not None:
                yield _last_piece(outcome)
                return
            if not self._writer.is_leader:
                raise Unavailable("manager.no_leader", f"{job.name} is stopped, because the cluster's leader has changed")
            if not is_attached and (task := _prepared_task(view, job)) is not None:
                is_attached = True
                async with aclosing(self._attach(job, task, request, caller)) as pieces:
                    async for piece in pieces:
                        yield piece
            elif not is_attached and (why := wait_reason(view, job)) not in ("", told):
                yield _notice(told := why)
            await wait_for_entry(self._writer, index)

    async def _attach(self, job: Service, task: Task, request: RunCommandRequest, caller: Caller) -> AsyncGenerator[ExecPiece]:
        """Attach to a prepared task, start it, and yield its output until that ends."""
        attach = CommandRequest(task_id=task.id, argv=(), attach=True, rows=request.rows, columns=request.columns)
        async with aclosing(self._execs.relay(task, attach, caller)) as pieces:
            async for piece in pieces:
                if piece.stream == HEAD:
                    await self._writer.execute(ReleaseOneOff(service=job.id))
                elif piece.error and _is_undecided(self._writer.view, job):
                    raise Unavailable("run.attach", f"cannot attach to {job.name}: {piece.error}")
                elif not piece.is_over:
                    yield piece

    async def _stop(self, name: str, caller: Caller) -> None:
        """Stop a one-off command whose client has disconnected.

        If this manager loses its leadership first, the next leader stops it.
        """
        principal = caller.principal if caller.limit is None else SYSTEM  # a limited user may just have lost the stack
        command = StopRun(name=name, principal=principal, reason="stopped because its client disconnected")
        while self._writer.is_leader:
            try:
                await self._writer.submit(command)
                return
            except StackdError as error:
                log.info("failed to stop a one-off command, retrying: name=%s error=%s", name, error.message)
                await asyncio.sleep(RETRY_SECONDS)


def _command(name: str, origin: Service, request: RunCommandRequest, caller: Caller, build: LocalBuild | None) -> StartOneOff:
    return StartOneOff(
        name=name,
        service=origin.name,
        command=request.command,
        principal=caller.principal,
        entrypoint=request.entrypoint,
        env=request.env,
        user=request.user,
        working_dir=request.working_dir,
        timeout_ns=Duration(request.timeout_ns),
        attached=not request.detached,
        interactive=request.interactive and not request.detached,
        terminal=request.terminal,
        build=build,
    )


def _prepared_task(view: View, job: Service) -> Task | None:
    tasks = (task for task in view.tasks_of_service(job.id) if task.desired is TaskState.READY)
    return next((task for task in tasks if view.status_of(task.id).state is TaskState.READY), None)


def _is_undecided(view: View, job: Service) -> bool:
    """Return True if a one-off command has no result yet. Once it has one, that is reported instead of an attach error."""
    present = view.services.get(job.id)
    run = current_run(present) if present is not None and not present.removing else None
    return run is not None and run.result is None


def _shared_volume_warning(view: View, origin: Service) -> str:
    """Return a warning if a one-off command mounts a volume that running tasks of its service write to, or else ""."""
    mounts = spec_of(view, origin.spec).container.mounts
    names = [mount.source for mount in mounts if writes_to(mount, NAMED_VOLUMES)]
    if not names or not view.ledger.running.count(origin.id):
        return ""
    return f"warning: {origin.name} is running, and writes to the same volume as this command: {', '.join(names)}"


def _notice(text: str) -> ExecPiece:
    return ExecPiece(stream=NOTICE, data=text.encode())


def _last_piece(outcome: Outcome) -> ExecPiece:
    """Return the final message, with the exit code, for the client of a one-off command.

    As in a shell, an ordinary non-zero exit gets no error text.
    """
    is_plain = outcome.error == f"task: non-zero exit ({outcome.exit_code})"
    return ExecPiece(is_over=True, exit_code=outcome.exit_code, error="" if is_plain else outcome.error)
