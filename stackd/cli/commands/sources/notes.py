"""Prints the notes of `sync` and `status`: the live commit, unpushed commits, and passwords that a database ignores."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import click

from stackd.api.views import SourceView
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.waiting import KEEPS_ITS_PASSWORD
from stackd.cli.checkout_sources import current_checkout, sources_of
from stackd.cli.core.invocation import Invocation


def warn_of_checkout(sources: Sequence[SourceView]) -> None:
    """Warn if the working directory is in a checkout with commits that its `sources` lack."""
    top = current_checkout()
    if top is not None and (own := sources_of(top, sources)):
        from stackd.cli.unpushed import warn_of_unpushed  # lazy: it imports gitops

        warn_of_unpushed(top, own)


def warn_of_kept_passwords(sources: Iterable[SourceView]) -> set[str]:
    """Print and return the warnings about initial passwords. They can't wait for the result: such a release may hang."""
    warnings = [warning for source in sources for warning in source.warnings if KEEPS_ITS_PASSWORD in warning]
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)
    return set(warnings)


def live_commit_lines(invocation: Invocation, source: SourceView) -> list[str]:
    """Return the line that names a source's deployed commit by its subject, if it has one."""
    if not source.subject:
        return []
    if invocation.covered_kinds:  # the sync is a step of `launch`, which has just made that commit
        return []
    return [f'Live commit of {source.name}: {source.label[:COMMIT_DIGITS]} "{source.subject}"']
