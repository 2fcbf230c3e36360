"""Applies a manual change to services and waits for the rollout."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import click

from stackd.api.control.service import SERVICES, STATUS, ListRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import ServiceView
from stackd.base.time import Duration
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.problems import problem_lines
from stackd.cli.render.results import report
from stackd.cli.wait.progress import NullProgress, create_display
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.urls import print_kept_builds
from stackd.cli.wait.verdict import RolloutExpectation, refusals_of, rollouts_of


def change_services(
    invocation: Invocation,
    requested: tuple[str, ...],
    change: Callable[[Daemon], Iterable[ServiceView]],
    *,
    detach: bool,
    timeout: Duration,
    quiet: bool = False,
    resolves_image: bool = False,
    takes_builds: bool = False,
) -> None:
    """Call `change` to modify the services named in `requested`, such as by scaling them, then wait for their rollouts to
    finish unless `detach` is set. `quiet` suppresses progress output. With `resolves_image`, a failed lookup is printed.
    With `takes_builds`, so are the services that stay on an older local build.
    """
    with invocation.daemon() as daemon:
        earlier = daemon.call(SERVICES, ListRequest(names=requested)).items
        changed = tuple(change(daemon))
        names = tuple(one.name for one in changed)
        if resolves_image:
            _print_failed_lookups(daemon, invocation, {one.stack for one in changed})
        if takes_builds:
            print_kept_builds(daemon.call(STATUS, Empty()), {service.stack for service in changed})
        if not detach:
            expectation = RolloutExpectation(
                services=names,
                earlier_rollouts=rollouts_of(earlier),
                earlier_refusals=refusals_of(earlier),
                submissions={one.name: one.spec_version for one in changed},
            )
            wait_for(daemon, NullProgress() if quiet else create_display(invocation), expectation, timeout)
    for name in names:
        report(name, "" if detach else f"{name} converged", converged=not detach)


def _print_failed_lookups(daemon: Daemon, invocation: Invocation, stacks: set[str]) -> None:
    for problem in daemon.call(STATUS, Empty()).problems or ():
        if problem.kind == "image" and problem.stack in stacks:
            click.echo(problem_lines(problem, invocation.now()), err=True)
