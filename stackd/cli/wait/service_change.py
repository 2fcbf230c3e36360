"""Applies a manual change to services and waits for the rollout."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import click

from stackd.api.control.service import SERVICES, ListRequest
from stackd.api.views import ServiceView
from stackd.base.time import Duration
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.wait.progress import NullProgress, create_display, wait_for
from stackd.cli.wait.verdict import RolloutExpectation, refusals_of, rollouts_of


def change_services(
    invocation: Invocation,
    requested: tuple[str, ...],
    change: Callable[[Daemon], Iterable[ServiceView]],
    *,
    detach: bool,
    timeout: Duration,
    is_rollback: bool = False,
    quiet: bool = False,
) -> None:
    """Call `change` to modify the services named in `requested`, such as by scaling them, then wait for their rollouts to
    finish unless `detach` is set. `quiet` suppresses progress output.
    """
    with invocation.daemon() as daemon:
        earlier = daemon.call(SERVICES, ListRequest(names=requested)).items
        changed = tuple(change(daemon))
        names = tuple(one.name for one in changed)
        if not detach:
            expectation = RolloutExpectation(
                services=names,
                earlier_rollouts=rollouts_of(earlier),
                earlier_refusals=refusals_of(earlier),
                rollback=is_rollback,
                submissions={one.name: one.spec_version for one in changed},
            )
            wait_for(daemon, NullProgress() if quiet else create_display(invocation), expectation, timeout)
    for name in names:
        click.echo(name if detach else f"{name} converged")
