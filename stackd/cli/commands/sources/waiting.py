"""Looks up a commit that waits to be deployed, and its plan."""

from __future__ import annotations

import click

from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.api.views import PlanView, SourceView
from stackd.base.errors import StackdError
from stackd.cli.core.invocation import Daemon


def waiting_plan(daemon: Daemon, request: PlanSourceRequest) -> PlanView | None:
    """Return the dry run (plan) of a commit that is waiting to be deployed. If it can't be computed, print a warning and return
    None.
    """
    try:
        return daemon.call(PLAN_SOURCE, request)
    except StackdError as error:
        click.echo(f"warning: cannot show the plan of the commit: {error.message}", err=True)
        return None


def waiting_source(daemon: Daemon, commit: str) -> SourceView | None:
    """Return the git source whose newest commit starts with `commit` and waits for an approval or a deployment window."""
    sources = daemon.call(SOURCES, Empty()).items
    return next((one for one in sources if (one.awaits or one.waits) and one.seen.startswith(commit)), None)
