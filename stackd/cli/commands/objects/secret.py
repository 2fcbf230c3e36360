"""`stackd secret`: manage secrets. Their values are never printed."""

from __future__ import annotations

import click

from stackd.api.control.objects import CREATE_SECRET, SECRETS, FileRequest
from stackd.api.rpc.method import Empty
from stackd.cli.commands.objects.arguments import (
    find_by_name_or_id,
    label_option,
    parse_key_values,
    read_file_or_stdin,
    remove_command,
    update_command,
)
from stackd.cli.commands.objects.environment_keys import bind, keys, unbind
from stackd.cli.commands.objects.sops import edit, encrypt, keygen
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import document
from stackd.cli.render.lists import print_list
from stackd.cli.render.objects import format_secret, secret_table
from stackd.cli.render.results import report, result_option
from stackd.spec.files import MAX_SECRET_BYTES
from stackd.spec.stack import ExternalKind


@click.group(
    cls=Group, epilog=example("stackd secret ls", "stackd secret create db_password -", "stackd secret encrypt db.yaml")
)
def secret() -> None:
    """Manage secrets and encrypt files for git."""


for _command in (
    remove_command(ExternalKind.SECRET),
    update_command(ExternalKind.SECRET),
    keygen,
    encrypt,
    edit,
    keys,
    bind,
    unbind,
):
    secret.add_command(_command)


@secret.command(epilog=example("stackd secret ls", "stackd secret ls -o name"))
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List secrets."""
    with invocation.daemon() as daemon:
        found = daemon.call(SECRETS, Empty()).items
    print_list(invocation, "SecretList", found, lambda wide: secret_table(found, invocation.now(), wide=wide))


@secret.command(epilog=example("stackd secret inspect db_password"))
@click.argument("name")
@output_option("table", "json")
@host_option
@pass_invocation
def inspect(invocation: Invocation, name: str) -> None:
    """Show a secret's metadata and services, but not its value."""
    with invocation.daemon() as daemon:
        one = find_by_name_or_id(daemon.call(SECRETS, Empty()).items, ExternalKind.SECRET, name)
    click.echo(document("Secret", one) if invocation.as_json else format_secret(one, invocation.now()))


@secret.command(
    epilog=example("stackd secret create db_password ./password.txt", "stackd secret create db_password - < password.txt")
)
@click.argument("name")
@click.argument("path", metavar="FILE")
@click.option("--template-driver", default="", metavar="NAME", help="Template driver, such as golang.")
@label_option
@result_option
@host_option
@pass_invocation
def create(invocation: Invocation, name: str, path: str, template_driver: str, labels: tuple[str, ...]) -> None:
    """Create a secret from a file, or from stdin with `-`.

    Stack files refer to it with `external: true`.
    """
    request = FileRequest(
        name=name, data=read_file_or_stdin(path, MAX_SECRET_BYTES), labels=parse_key_values(labels), template=template_driver
    )
    with invocation.daemon() as daemon:
        report(daemon.call(CREATE_SECRET, request).name)
