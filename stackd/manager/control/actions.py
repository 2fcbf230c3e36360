"""Handlers for the dashboard's actions. One function makes both an action's plan and its write, so they can't disagree."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.control.actions import PLAN_ACTION, RUN_ACTION, Action, ActionRequest
from stackd.api.control.plans import CommandPlan, PlanSourceRequest
from stackd.api.control.releases import RollbackStackRequest
from stackd.api.control.revisions import RollbackPreview, RollbackRevisionRequest
from stackd.api.control.service import SyncRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import PlanView
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.waiting import RESUMPTION, STACKS_SKIPPED, describe_deferrals
from stackd.engine.admit.inputs import (
    ForceUpdate,
    FreeStacks,
    Input,
    PauseService,
    RestoreStacks,
    RollbackService,
    ScaleService,
    SetStopped,
    StartRun,
    SuspendSource,
    UpdateNode,
)
from stackd.engine.admit.precondition import Precondition, StalePlan, Subject
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.state.model import Service
from stackd.engine.state.sources.promotion import promotion_of
from stackd.engine.state.values import Availability, Principal, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.manager.control.action_origins import origin_of_rollback, origin_of_services
from stackd.manager.control.audit import sync_actions
from stackd.manager.control.handlers import SourceControl
from stackd.manager.control.held_losses import check_may_prune
from stackd.manager.control.local_builds import build_warnings, with_local_builds
from stackd.manager.core.lookup import find_node, find_service
from stackd.manager.core.planned_writes import ConditionalWriter, Write, write_as_planned
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.command_plans import effect_digest, plan_commands
from stackd.manager.deploy.data_gate import DataGate
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.deploy.releases import ReleaseHandlers, plan_stack_rollback
from stackd.manager.deploy.retries import retry_source
from stackd.manager.deploy.revisions import RevisionHandlers, plan_rollback, rollback_command
from stackd.manager.sources.handlers.commit_results import find_source
from stackd.manager.sources.handlers.plans import PlanHandlers
from stackd.manager.sources.handlers.sources import check_may_resume
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.sources.plans.text import outline
from stackd.redaction.plan_entries import describe_recorded
from stackd.spec.syntax.durations import duration_text

_SIGNS = {"create": "+", "remove": "-"}


class _Planned(NamedTuple):
    plan: CommandPlan
    write: Write


class ActionHandlers:
    """RPC handlers that plan an action, and run it as planned. Both raise the refusal of an action that can't be done."""

    def __init__(
        self,
        writer: Writer,
        plans: PlanHandlers,
        planner: SourcePlanner,
        sources: SourceControl,
        revisions: RevisionHandlers,
        tags: TagResolver,
        gate: DataGate,
    ) -> None:
        self._gate = gate
        self._writer = writer
        self._plans = plans
        self._tags = tags
        self._planner = planner
        self._sources = sources
        self._revisions = revisions
        self._releases = ReleaseHandlers(writer, revisions)

    @handles(PLAN_ACTION)
    async def plan(self, request: ActionRequest, caller: Caller) -> CommandPlan:
        return (await self._plan(request, caller)).plan

    @handles(RUN_ACTION)
    async def run(self, request: ActionRequest, caller: Caller) -> Empty:
        async def plan_again() -> Write:
            plan, write = await self._plan(request, caller)
            if plan.digest != request.plan:
                raise StalePlan
            return write

        await write_as_planned(plan_again)
        return Empty()

    async def _plan(self, request: ActionRequest, caller: Caller) -> _Planned:
        view, principal = self._writer.view, caller.principal
        match request.action:
            case Action.SYNC | Action.PRUNE:
                return await self._plan_sync(request.source, caller, prunes=request.action is Action.PRUNE)
            case Action.RESUME_SOURCE:
                return await self._plan_resumption(request.source, caller)
            case Action.RETRY:
                return await self._plan_retry(request, caller)
            case Action.ROLLBACK_REVISION:
                whole = RollbackRevisionRequest(revision=request.revision, source=request.source)
                preview = await self._revisions.freshly(partial(self._revisions.preview, whole))
                rollback_to = plan_rollback(view, replace(whole, revision=preview.target.id))
                return self._plan_rollback(request, preview, rollback_command(view, rollback_to), caller)
            case Action.ROLLBACK_STACK:
                rollback = plan_stack_rollback(view, RollbackStackRequest(stack=request.stack, to=request.revision))
                preview = await self._revisions.freshly(partial(self._releases.preview, rollback))
                return self._plan_rollback(request, preview, rollback.command, caller)
            case Action.DRAIN | Action.ACTIVATE:
                if caller.role is not UserRole.ADMIN:
                    raise Refused("api.access.denied", f"only an admin may {request.action} a node")
                node = find_node(view, request.node).id
                availability = Availability.DRAIN if request.action is Action.DRAIN else Availability.ACTIVE
                command = UpdateNode(id=node, availability=availability, principal=principal)
                return await self._plan_commands(Subject(node=node), [command])
            case _ if request.is_for_stack:
                commands = _stack_commands(view, request, principal)
                origin = origin_of_services(request, _restartable_services(view, request.stack))
                return await self._plan_commands(Subject(stacks=(request.stack,)), commands, origin)
            case _:
                service = find_service(view, request.service)
                commands = [_service_command(service.name, request, principal)]
                origin = origin_of_services(request, [service])
                plan, write = await self._plan_commands(Subject(stacks=(service.stack,)), commands, origin)
                if request.action is Action.SCALE and (delay := self._sources.healing_delay(service.stack)):
                    line = f"self_heal undoes changes by hand in {service.stack} after {duration_text(delay)}"
                    plan = replace(plan, lines=(*plan.lines, line))
                return _Planned(plan, write)

    async def _plan_commands(self, subject: Subject, commands: Sequence[Input], origin: str = "") -> _Planned:
        precondition = Precondition.of(self._writer.view, subject)  # before the first wait, like `origin`
        commands = await with_local_builds(self._writer.view, self._tags, commands)
        await self._gate.check(*commands)
        writer = ConditionalWriter(self._writer, precondition)
        plan = await self._plans.predict(lambda copy, abandoned: plan_commands(copy, commands, abandoned))
        lines = (*plan.lines, *build_warnings(self._writer.view, commands))
        digest = effect_digest(plan.digest, origin)
        return _Planned(CommandPlan(lines=lines, digest=digest, origin=origin), partial(writer.execute, *commands))

    def _plan_rollback(
        self, request: ActionRequest, preview: RollbackPreview, command: RestoreStacks, caller: Caller
    ) -> _Planned:
        target, lines = preview.target, tuple(_rollback_lines(preview))
        precondition = Precondition.of(self._writer.view, Subject(source=command.source, stacks=target.stacks))
        origin = origin_of_rollback(self._writer.view, request, preview)
        plan = CommandPlan(lines=lines, digest=effect_digest(target.id, origin, lines), origin=origin, release=preview.release)
        command = replace(command, principal=caller.principal, role=caller.role)

        async def write() -> None:
            await self._revisions.fetch_contents(command.stacks)
            await ConditionalWriter(self._writer, precondition).execute(command)

        return _Planned(plan, write)

    async def _plan_sync(self, name: str, caller: Caller, *, prunes: bool) -> _Planned:
        plan, precondition = await self._plan_commit(
            PlanSourceRequest(source=name, approve_prune=prunes, hide_passwords=True), caller
        )

        async def write() -> None:
            if prunes:
                await check_may_prune(self._writer.view, self._sources, name, caller)
            records = sync_actions(self._writer.view, SyncRequest(source=name, approve_prune=prunes), caller.principal)
            await ConditionalWriter(self._writer, precondition).execute(*records)
            await self._sources.sync_now(name, approve_prune=prunes, adopt=False, insist=True, precondition=precondition)
            await retry_source(self._writer, name, caller)

        return _Planned(plan, write)

    async def _plan_resumption(self, name: str, caller: Caller) -> _Planned:
        check_may_resume(source := self._writer.view.sources.get(name), caller)
        if source is not None and source.suspension is None:
            raise Refused("revision.stale", f"source {name} is syncing already")
        writer = ConditionalWriter(self._writer, Precondition.of(self._writer.view, Subject(source=name)))
        resume = partial(writer.execute, SuspendSource(name=name, principal=caller.principal, resume=True))
        try:
            plan, precondition = await self._plan_commit(
                PlanSourceRequest(source=name, resumes=True, hide_passwords=True), caller
            )
        except StackdError as error:
            if name not in writer.view.sources:
                raise
            lines = (f"{name} is polled again, but can deploy nothing yet: {error.message}",)
            return _Planned(CommandPlan(lines=lines, digest=effect_digest(name, error.code)), resume)

        return _Planned(plan, partial(self._release_and_sync, resume, name, precondition))

    async def _plan_retry(self, request: ActionRequest, caller: Caller) -> _Planned:
        """Plan another deployment of the commit from which a source was rolled back. Other rollbacks of its stacks stay."""
        source = find_source(self._writer.view, request.source)
        if source.suspension is not None:
            message = f"cannot retry: {source.suspension.describe(source.name)}"
            raise Refused("source.suspended", message, hint=RESUMPTION.hint(source.name))
        if source.hold is None or request.origin not in ("", source.hold.commit):
            raise Refused("revision.stale", f"the commit of {source.name} has already been retried or replaced")
        stacks = tuple(hold.stack for hold in source.held_stacks if hold.commit == source.hold.commit)
        command = FreeStacks(source=source.name, stacks=stacks, principal=caller.principal)
        plan, precondition = await self._plan_commit(
            PlanSourceRequest(source=source.name, retries=True, hide_passwords=True), caller
        )
        retry = partial(ConditionalWriter(self._writer, precondition).execute, command)
        lines = (f"warning: {source.hold.commit[:7]} was rolled back, and is deployed again", *plan.lines)
        plan = replace(plan, lines=lines, origin=source.hold.commit)
        return _Planned(plan, partial(self._release_and_sync, retry, source.name, precondition))

    async def _release_and_sync(self, release: Write, name: str, precondition: Precondition) -> None:
        """End what keeps a source waiting with `release`, and deploy the planned commit."""
        await release()
        commit = dataclasses.replace(precondition, subject=None)  # that has changed the source
        try:
            await self._sources.sync_now(name, approve_prune=False, adopt=False, insist=True, precondition=commit)
        except StalePlan:
            pass  # the source's own polls now deploy whatever is newer
        except StackdError as error:
            if error.code != STACKS_SKIPPED:  # the plan has named those, and the source goes on all the same
                raise

    async def _plan_commit(self, request: PlanSourceRequest, caller: Caller) -> tuple[CommandPlan, Precondition]:
        """Plan the commit that a sync deploys. With `--after`, that is the promoted one, and not one that still waits."""
        view, name = self._writer.view, request.source
        precondition = Precondition.of(view, Subject(source=name))
        if (source := view.sources.get(name)) is not None and source.after:
            request = replace(request, commit=promotion_of(view, source, self._writer.deadline_time()).commit)
            if not request.commit:
                raise Refused("plan.refused", f"cannot sync {name}: no commit has passed {source.after} yet")
        plan, deployment = await self._planner.plan_deployment(request, values=caller.sees_values, is_sync=True)
        if plan.refused:
            raise Refused("plan.refused", plan.refused, hint=plan.refused_hint or None)
        assert plan.commit is not None
        lines = (f"{plan.commit.id[:7]} {plan.commit.subject}".rstrip(), *_sync_lines(plan, caller.limit))
        digest = effect_digest(request, plan.commit.id, plan.digest, len(plan.deferred))
        precondition = dataclasses.replace(precondition, commit=plan.commit.id, deployment=deployment)
        return CommandPlan(lines=lines, digest=digest), precondition


def _service_command(name: str, request: ActionRequest, principal: Principal) -> Input:
    commands: dict[Action, Input] = {
        Action.SCALE: ScaleService(name=name, principal=principal, replicas=request.replicas, override=True),
        Action.RESTART: ForceUpdate(name=name, principal=principal),
        Action.ROLLBACK: RollbackService(name=name, principal=principal, override=True),
        Action.PAUSE: PauseService(name=name, principal=principal),
        Action.RESUME: PauseService(name=name, principal=principal, resume=True),
        Action.STOP: SetStopped(services=(name,), principal=principal, stopped=True),
        Action.START: SetStopped(services=(name,), principal=principal, stopped=False),
        Action.RUN: StartRun(name=name, principal=principal),
    }
    return commands[request.action]


def _stack_commands(view: View, request: ActionRequest, principal: Principal) -> list[Input]:
    stack = request.stack
    if request.action is not Action.RESTART:
        return [SetStopped(stacks=(stack,), principal=principal, stopped=request.action is Action.STOP)]
    if stack not in view.stacks:
        raise NotFound("stack.unknown", f'no stack named "{stack}"', hint="run `stackd stack ls` to list stacks")
    names = [service.name for service in _restartable_services(view, stack)]
    if not names:
        raise Refused("service.stopped", f"cannot restart {stack}: it has only jobs and stopped services")
    return [ForceUpdate(name=name, principal=principal) for name in names]


def _restartable_services(view: View, stack: str) -> list[Service]:
    """Return the services that the restart of a stack covers, dependencies first."""
    rows = [row for row in view.services_of_stack(stack) if not (row.iteration or row.stop or row.removing)]
    return sorted(rows, key=lambda row: (len(reachable(row, partial(dependencies_of, view))), row.name))


def _sync_lines(plan: PlanView, limit: StackLimit | None) -> tuple[str, ...]:
    if limit is not None:  # warnings may name other stacks
        services = tuple(one for one in plan.services if limit.covers(one.stack))
        objects = tuple(one for one in plan.objects if limit.covers(one.stack))
        plan = replace(plan, services=services, objects=objects, warnings=(), cluster=())
    waits = describe_deferrals(plan.deferred)
    return (*waits, *outline(replace(plan, deferred=()))) or ("No changes.",)


def _rollback_lines(preview: RollbackPreview) -> Iterator[str]:
    target = preview.target
    yield f"source {target.source}" if target.source else f"applied by hand: {', '.join(target.stacks)}"
    yield from (f"undoes {one.commit[:8]} {one.subject}" for one in preview.skipped)
    for one in preview.changes:
        yield from (f"{_SIGNS.get(one.action, '~')} {one.service} {line}".rstrip() for line in describe_recorded(one))
    if not preview.changes:
        yield "No running service changes."
    yield from (f"warning: {one}" for one in preview.warnings)
