"""`stackd stack deploy`: `stackd apply` in the words of `docker stack deploy`."""

from __future__ import annotations

from typing import Any

import click

from stackd.cli.commands.stacks.apply import apply
from stackd.cli.core.options import example, host_option, not_here, output_option, resolve_option, wait_options

_CREDENTIALS = "the cluster logs in for all nodes: `stackd registry login HOST`"


@click.command(epilog=example("stackd stack deploy -c compose.yaml shop"))
@click.argument("name")
@click.option(
    "-c",
    "--compose-file",
    "paths",
    multiple=True,
    required=True,
    metavar="PATH",
    help="Stack file (repeatable; each is put on top of those before it).",
)
@click.option("--prune", "yes", is_flag=True, help="Don't ask before services are removed that the file no longer has.")
@click.option("--with-registry-auth", is_flag=True, hidden=True, expose_value=False, callback=not_here(_CREDENTIALS))
@resolve_option
@wait_options
@output_option("table", "json")
@host_option
@click.pass_context
def deploy(ctx: click.Context, /, name: str, paths: tuple[str, ...], **options: Any) -> None:
    """Deploy stack files by hand under a name, and wait until all tasks run.

    The same as `stackd apply -p NAME -f PATH`.
    """
    ctx.invoke(apply, paths=paths, project_name=name, **options)
