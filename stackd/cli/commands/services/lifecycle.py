"""`stackd restart|stop|start|wait`: everyday verbs for stacks and services."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

import click

from stackd.api.control.revisions import RevisionView
from stackd.api.control.service import (
    HISTORY,
    SERVICES,
    SET_STOPPED,
    UPDATE,
    HistoryRequest,
    ListRequest,
    SetStoppedRequest,
    UpdateRequest,
)
from stackd.api.views import ServiceView
from stackd.base.errors import Refused, StackdError
from stackd.base.time import Duration
from stackd.cli.core.errors import NoSuchCommand, Superseded
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, timeout_option, wait_options
from stackd.cli.render.results import report, result_option
from stackd.cli.targets import Needs, Resolver, Target, complete_target, hint_with, names_for
from stackd.cli.wait.directory_grace import outlast_grace
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.service_change import change_services
from stackd.cli.wait.stack_order import outlast_order
from stackd.cli.wait.verdict import RolloutExpectation
from stackd.engine.state.values import SYSTEM


def _verb(command: Callable[..., None]) -> click.Command:
    name = command.__name__
    targets = click.argument("names", nargs=-1, metavar="STACK|SERVICE...", shell_complete=complete_target)
    decorated = targets(wait_options(result_option(host_option(pass_invocation(command)))))
    return click.command(epilog=example(f"stackd {name} shop", f"stackd {name} shop_web"))(decorated)


def _targets(daemon: Daemon, names: Sequence[str]) -> list[Target]:
    """Resolve all names before anything changes. Under `stackd stack` or `stackd service`, only that kind is accepted."""
    resolver, parent = Resolver(daemon), click.get_current_context().parent
    group = parent.command.name if parent else ""
    if not names:
        choices = [one.name for one in resolver.services] if group == "service" else resolver.stacks
        raise NoSuchCommand("name a stack or a service", hint_with("", choices))
    targets = resolver.require_all([f"stack/{name}" for name in names] if group == "stack" else names)
    for name, target in zip(names[-len(targets) :], targets, strict=True):
        if target.task is not None or (target.is_stack and group == "service"):
            names_for(Needs.EXACT_SERVICE, name, target)  # raises the error that lists the services
    return targets


def _services_of(targets: Sequence[Target]) -> list[ServiceView]:
    return list({one.name: one for target in targets for one in target.services}.values())


def _dependencies_first(names: Sequence[str], services: Iterable[ServiceView]) -> Iterator[str]:
    """Yield `names` and all that they depend on, each after its dependencies. A restart waits only for earlier ones."""
    unseen = dict.fromkeys(names, ()) | {one.name: one.depends_on for one in services}

    def visit(some: Sequence[str]) -> Iterator[str]:
        for name in some:
            if name in unseen:
                yield from visit(unseen.pop(name))
                yield name

    return visit(names)


def _set_stopped(daemon: Daemon, targets: Sequence[Target], *, stopped: bool) -> Sequence[ServiceView]:
    stacks, services = (
        tuple(one.name for one in targets if one.is_stack),
        tuple(one.name for one in targets if not one.is_stack),
    )
    return daemon.call(SET_STOPPED, SetStoppedRequest(stacks=stacks, services=services, stopped=stopped)).items


@_verb
def restart(invocation: Invocation, names: tuple[str, ...], detach: bool, timeout: Duration) -> None:
    """Restart a stack or service with a rolling update.

    Each service follows its update_config, once the services in its depends_on have restarted. Jobs don't run again, and
    stopped services stay stopped.
    """
    with invocation.daemon() as daemon:
        targets = _targets(daemon, names)
    wanted = tuple(one.name for one in _services_of(targets) if not (one.iteration or one.stopped))
    for target in (one for one in targets if set(one.service_names).isdisjoint(wanted)):
        if any(one.stopped for one in target.services):
            hint = f"run `stackd start {target.name}`"
            raise Refused("service.stopped", f"cannot restart {target.name}: it is stopped", hint=hint)
        hint = f"run `stackd run {target.service_names[0]}` to run it again"
        raise Refused("run.forced", f"cannot restart {target.service_names[0]}: it is a job", hint=hint)

    def change(daemon: Daemon) -> list[ServiceView]:
        order = (name for name in _dependencies_first(wanted, Resolver(daemon).services) if name in wanted)
        return [daemon.call(UPDATE, UpdateRequest(name=name, force=True)) for name in order]

    change_services(invocation, wanted, change, detach=detach, timeout=timeout, takes_builds=True)


@_verb
def stop(invocation: Invocation, names: tuple[str, ...], detach: bool, timeout: Duration) -> None:
    """Stop a stack or service, and keep its data.

    A service stops after those that depend on it, and stays stopped until `stackd start`. New commits are stored, but start no
    task and no job. The command is refused while a migration runs.
    """
    with invocation.daemon() as daemon:
        stopped = tuple(one.name for one in _set_stopped(daemon, _targets(daemon, names), stopped=True))

        def poll() -> PollResult:
            services = daemon.call(SERVICES, ListRequest(names=stopped)).items
            if started := [one.name for one in services if not one.stopped]:
                raise Superseded("rollout.superseded", f"{started[0]} was started again before it had stopped")
            lines = {one.name: f"{one.name}  {one.message}" for one in services}
            return PollResult(lines, all(one.health == "stopped" for one in services))

        if not detach:
            wait_with_progress(invocation, poll, timeout, "the tasks are still stopping; run `stackd ps --all` to see them")
    for name in stopped:
        report(name, "" if detach else f"{name} stopped")


@_verb
def start(invocation: Invocation, names: tuple[str, ...], detach: bool, timeout: Duration) -> None:
    """Start a stopped stack or service.

    Services start with their newest definition, in the order of depends_on. Stopped dependencies are started too. A migration
    runs only if it hasn't completed yet.
    """
    with invocation.daemon() as daemon:
        targets = _targets(daemon, names)
    wanted = tuple(one.name for one in _services_of(targets))

    def change(daemon: Daemon) -> Sequence[ServiceView]:
        started = _set_stopped(daemon, targets, stopped=False)
        for one in started:
            if one.mode == "replicated" and not one.replicas:
                click.echo(f"warning: {one.name} is scaled to 0 replicas, so it gets no task", err=True)
        return started

    change_services(invocation, wanted, change, detach=detach, timeout=timeout, takes_builds=True)


@click.command(epilog=example("stackd wait shop", "stackd wait shop_web --timeout 2m"))
@click.argument("names", nargs=-1, metavar="[STACK|SERVICE]...", shell_complete=complete_target)
@timeout_option
@result_option
@host_option
@pass_invocation
def wait(invocation: Invocation, names: tuple[str, ...], timeout: Duration) -> None:
    """Wait until stacks or services have converged.

    Without names, waits for all services that aren't stopped. The exit codes are those of `stackd apply`: 4 on a timeout, 5 if
    the latest change has failed or is paused, or the service is stopped, and 6 if it was rolled back.
    """
    with invocation.daemon() as daemon:
        timeout = outlast_grace(invocation, daemon, names, timeout)
        timeout = outlast_order(invocation, daemon, names, timeout)
        resolver = Resolver(daemon)
        active = (one for one in resolver.services if not one.stopped and not (one.runs and one.runs.one_off_of))
        services = _services_of(resolver.require_all(names)) if names else list(active)
        # Without a submission, a rollback counts as the result. That is wrong only for one that a user has asked for.
        submissions = {
            one.name: one.spec_version for one in services if not (one.problem and one.problem.kind == "rolled-back")
        }
        unfinished = _unfinished_deployments(daemon, {service.stack for service in services})
        awaited = tuple(service.name for service in services)
        expectation = RolloutExpectation(
            services=awaited,
            submissions=submissions,
            revisions=tuple(revision.id for revision in unfinished if _is_reverting(revision, awaited)),
            needs_all=True,
            deployments=tuple(revision.id for revision in unfinished),
        )
        wait_for(daemon, create_display(invocation), expectation, timeout)
    for one in services:
        report(one.name, f"{one.name} converged", converged=True)


def _unfinished_deployments(daemon: Daemon, stacks: set[str]) -> list[RevisionView]:
    """Return the deployments of `stacks` that haven't ended, for a command that has started none itself."""
    try:
        history = daemon.call(HISTORY, HistoryRequest()).items
    except StackdError:
        return []  # the services have results of their own
    unfinished = []
    redeployed: set[str] = set()
    for revision in history:  # newest first
        own = stacks.intersection(revision.changed or ())
        # A failure that a later deployment has answered is no longer the result, even if its revert goes on.
        is_failing = revision.ending is not None and not revision.ending.is_over and bool(own - redeployed)
        if own and (revision.result == "rolling" or is_failing):
            unfinished.append(revision)
        if revision.principal != str(SYSTEM):
            redeployed |= own
    return unfinished


def _is_reverting(revision: RevisionView, services: tuple[str, ...]) -> bool:
    """Return True if a deployment that has changed one of `services` is being reverted, which convergence would hide."""
    has_revert = revision.ending is not None and bool(revision.ending.revert)
    return has_revert and any(change.service in services for change in revision.changes)
