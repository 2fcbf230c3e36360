"""`stackd config ls|create|inspect|update|rm`: manage config objects."""

from __future__ import annotations

import base64

import click

from stackd.api.control.objects import CONFIGS, CREATE_CONFIG, INSPECT_CONFIG, FileRequest
from stackd.api.control.service import NameRequest
from stackd.api.rpc.method import Empty
from stackd.cli.commands.objects.arguments import (
    label_option,
    parse_key_values,
    read_file_or_stdin,
    remove_command,
    update_command,
)
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import document
from stackd.cli.render.lists import print_list
from stackd.cli.render.objects import config_table, format_config
from stackd.cli.render.results import report, result_option
from stackd.spec.files import MAX_CONFIG_BYTES
from stackd.spec.stack import ExternalKind


@click.group(epilog=example("stackd config ls", "stackd config create site ./nginx.conf"))
def config() -> None:
    """Manage configs."""


config.add_command(remove_command(ExternalKind.CONFIG))
config.add_command(update_command(ExternalKind.CONFIG))


@config.command(epilog=example("stackd config ls", "stackd config ls -o wide"))
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List configs."""
    with invocation.daemon() as daemon:
        found = daemon.call(CONFIGS, Empty()).items
    print_list(invocation, "ConfigList", found, lambda wide: config_table(found, invocation.now(), wide=wide))


@config.command(epilog=example("stackd config inspect site", "stackd config inspect site -o json"))
@click.argument("name")
@output_option("table", "json")
@host_option
@pass_invocation
def inspect(invocation: Invocation, name: str) -> None:
    """Show a config and its content (base64 in JSON)."""
    with invocation.daemon() as daemon:
        detail = daemon.call(INSPECT_CONFIG, NameRequest(name=name))
    if invocation.as_json:
        content = {"data": base64.b64encode(detail.data).decode()}
        click.echo(document("Config", {"config": detail.config, **content}))
    else:
        click.echo(format_config(detail, invocation.now()))


@config.command(epilog=example("stackd config create site ./nginx.conf", "stackd config create site - < nginx.conf"))
@click.argument("name")
@click.argument("path", metavar="FILE")
@click.option("--template-driver", default="", metavar="NAME", help="Template driver, such as golang.")
@label_option
@result_option
@host_option
@pass_invocation
def create(invocation: Invocation, name: str, path: str, template_driver: str, labels: tuple[str, ...]) -> None:
    """Create a config from a file, or from stdin with `-`.

    Stack files refer to it with `external: true`.
    """
    request = FileRequest(
        name=name, data=read_file_or_stdin(path, MAX_CONFIG_BYTES), labels=parse_key_values(labels), template=template_driver
    )
    with invocation.daemon() as daemon:
        report(daemon.call(CREATE_CONFIG, request).name)
