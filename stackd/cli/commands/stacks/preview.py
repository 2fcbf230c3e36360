"""The `--preview` option of `stackd plan` and `stackd apply`, which deploys a temporary copy of a stack, and the output about
such copies.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime

import click

from stackd.api.control.service import STACKS
from stackd.api.rpc.method import Empty
from stackd.api.views import PreviewView
from stackd.base.control_characters import escape_line
from stackd.base.time import Duration
from stackd.cli.core.invocation import Daemon
from stackd.cli.core.options import DURATION


def _positive(_ctx: click.Context, _param: click.Parameter, value: Duration | None) -> Duration:
    if value == 0:
        raise click.BadParameter("the lifetime of a preview stack must not be 0; use `stackd stack rm` to remove one now")
    return value or Duration(0)


preview_option = click.option(
    "--preview",
    type=DURATION,
    callback=_positive,
    help=(
        "Deploy a temporary, isolated copy of the stack, "
        "which is removed with its volumes after this time (such as 3d) unless it is applied again."
    ),
)


def previews_of(daemon: Daemon, stacks: Collection[str]) -> tuple[PreviewView, ...]:
    return tuple(one.preview for one in daemon.call(STACKS, Empty()).items if one.name in stacks and one.preview is not None)


def preview_line(preview: PreviewView) -> str:
    """Format the addresses of a temporary preview stack, and the local time at which it will be removed."""
    when = f"{datetime.fromisoformat(preview.expires_at).astimezone():%A %Y-%m-%d %H:%M %Z}"
    where = " ".join(preview.urls) or "no route or published port"
    return escape_line(f"{preview.stack}: {where} (removed on {when}, with its volumes, unless it is applied again)")
