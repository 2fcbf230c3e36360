"""`stackd stack deploy`: `stackd apply` with the syntax of `docker stack deploy`."""

from __future__ import annotations

from typing import Any

import click

from stackd.base.time import Duration
from stackd.cli.commands.stacks.apply import apply
from stackd.cli.core.options import RejectedOption, example, host_option, output_option, resolve_option, wait_options

_CREDENTIALS = "not needed; run `stackd registry login HOST` to log in all nodes"


@click.command(epilog=example("stackd stack deploy -c compose.yaml shop"))
@click.argument("name")
@click.option(
    "-c",
    "--compose-file",
    "paths",
    multiple=True,
    required=True,
    metavar="PATH",
    help="Stack file (repeatable; later files override earlier ones).",
)
@click.option("--prune", "yes", is_flag=True, help="Remove services that are no longer in the file, without confirmation.")
@click.option("--with-registry-auth", is_flag=True, hidden=True, expose_value=False, callback=RejectedOption(_CREDENTIALS))
@resolve_option
@wait_options
@output_option("table", "json")
@host_option
@click.pass_context
def deploy(ctx: click.Context, /, name: str, paths: tuple[str, ...], **options: Any) -> None:
    """Deploy a stack and wait for it to converge.

    Equivalent to `stackd apply -p NAME -f PATH`.
    """
    ctx.invoke(apply, paths=paths, project_name=name, preview=Duration(0), variables=(), abandoned=(), **options)
