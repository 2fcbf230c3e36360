"""The command line of `stackd launch`."""

from __future__ import annotations

import sys
from contextlib import redirect_stdout
from typing import Any

import click

from stackd.cli.commands.key_options import key_option
from stackd.cli.commands.launch.options import LaunchOptions
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import DurationType, example, host_option, output_option
from stackd.cli.render.formats import document
from stackd.cli.servers.options import install_options
from stackd.spec.cluster_file.keys import SOURCES


@click.command(
    epilog=example(
        "stackd launch --server root@203.0.113.7",
        "stackd launch --dry-run --show-all",
        "stackd launch --domain shop.example.org --env-file ~/shop.env --answer web.keep:/app=media --yes",
    )
)
@click.option("--server", default="", metavar="USER@HOST", help="Set up this host through ssh.")
@install_options
@click.option("-f", "--file", "files", multiple=True, metavar="FILE", help="Production's Compose files, in order. Repeatable.")
@click.option("--name", default="", metavar="NAME", help="The stack's name (default: Compose's, or the repository's).")
@click.option("--profile", "profiles", multiple=True, metavar="NAME", help="A profile that production runs. Repeatable.")
@click.option("--domain", default="", metavar="HOST", help="The host name of the main service.")
@click.option(
    "--env-file",
    "env_files",
    multiple=True,
    metavar="[NAME=]FILE",
    help="File with production's values for the env file NAME (default: .env, or the only one). Repeatable.",
)
@click.option("--answer", "answers", multiple=True, metavar="KEY=VALUE", help="Answer or change one finding. Repeatable.")
@click.option("--acme-email", default="", metavar="ADDRESS", help="Get certificates, and accept the terms of their CA.")
@click.option("--git", default="", metavar="URL", help="The repository's URL for the cluster (default: that of the remote).")
@key_option(SOURCES["token"])
@key_option(SOURCES["username"])
@key_option(SOURCES["ssh_key"])
@key_option(SOURCES["known_hosts"])
@key_option(SOURCES["ca"], "authority")
@click.option("--recovery-key", default="", metavar="FILE", help="The recovery key (default: a file in ~/.config/stackd).")
@click.option("--webhook/--no-webhook", default=None, help="Serve a webhook for pushes (default: ask; with --yes, don't).")
@click.option("--timeout", type=DurationType(), default="30m", show_default=True, help="How long to wait for the deployment.")
@click.option("--show-all", is_flag=True, help="List the routine proposals too, with their keys.")
@click.option("--dry-run", is_flag=True, help="Show the findings, the files and the steps, and change nothing.")
@click.option("--yes", "-y", is_flag=True, help="Accept the proposals, and ask nothing. Required without a terminal.")
@output_option("table", "json")
@host_option
@pass_invocation
def launch(invocation: Invocation, /, **given: Any) -> None:
    """Take a Compose repository to production.

    Run it in a checkout. It proposes what the application needs on a server, and asks for what only you know. Once you agree,
    it commits the decisions as ordinary files, pushes them, lets the cluster follow the repository, and requests the site.
    Your Compose files stay as they are. If there is only a Dockerfile, it adds a small compose.yaml.

    It uses the current cluster, or sets up the host of --server. Run it again to continue after an interruption.
    """
    from stackd.cli.commands.launch.workflow import run_launch  # lazy import: it loads the git reader and the engine

    options = LaunchOptions(**given)
    if options.server and (invocation.host or invocation.context):
        raise click.UsageError("--server cannot be combined with --host or --context")
    if not invocation.as_json:
        run_launch(invocation, options, {})
        return
    report: dict[str, object] = {}
    try:
        with redirect_stdout(sys.stderr):
            run_launch(invocation, options, report)
    finally:
        invocation.output = "json"  # the commands that it has run have chosen their own format
        if report:
            click.echo(document("Launch", report))
