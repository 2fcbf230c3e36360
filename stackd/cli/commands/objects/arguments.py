"""Argument helpers, and the `update` and `rm` commands, shared by `stackd network`, `stackd config` and `stackd secret`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Any

import click

from stackd.api.control.objects import CONFIGS, REMOVE_OBJECT, SECRETS, UPDATE_CONTENT, ContentRequest, RemoveRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import ConfigView, SecretView
from stackd.base.errors import NotFound
from stackd.base.time import Duration
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, override_option, wait_options
from stackd.cli.render.results import report, result_option
from stackd.cli.wait.service_change import change_services
from stackd.spec.files import MAX_CONFIG_BYTES, MAX_SECRET_BYTES
from stackd.spec.stack import ExternalKind
from stackd.util.input_files import MAX_INPUT_BYTES, read_limited, read_path


def label_option[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add the `--label` option to a command."""
    return click.option("-l", "--label", "labels", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")(
        command
    )


def parse_key_values(texts: Iterable[str]) -> dict[str, str]:
    """Parse `KEY=VALUE` strings into a dict. A key without `=` gets an empty value."""
    return {key: value for key, _, value in (text.partition("=") for text in texts)}


def read_file_or_stdin(path: str, limit: int = MAX_INPUT_BYTES) -> bytes:
    """Read a file, or stdin if `path` is "-". Raises click.BadParameter if it can't be read, and Refused if it is too large."""
    if path == "-":
        return read_limited(sys.stdin.buffer, "stdin", limit)
    try:
        return read_path(path, limit)
    except OSError as error:
        raise click.BadParameter(f"{path}: {error.strerror}", param_hint="FILE") from None


def find_by_name_or_id(items: Iterable[Any], kind: ExternalKind, name: str) -> Any:
    """Find an object by name or unique ID prefix. Raises NotFound."""
    found = list(items)
    for one in found:
        if one.name == name:
            return one
    matches = [one for one in found if len(name) >= 4 and one.id.startswith(name)]
    if len(matches) != 1:
        raise NotFound("object.unknown", f'no {kind} named "{name}"', hint=f"run `stackd {kind} ls` to list {kind}s")
    return matches[0]


def update_command(kind: ExternalKind) -> click.Command:
    """Build the `update NAME FILE` command for configs or secrets."""
    file, limit = ("./nginx.conf", MAX_CONFIG_BYTES) if kind is ExternalKind.CONFIG else ("./password.txt", MAX_SECRET_BYTES)

    @click.command(
        "update",
        epilog=example(f"stackd {kind} update common {file}", f"stackd {kind} update common - < {file}"),
        help=f"""Update a {kind} from a file, or from stdin with `-`.

        Updates the services that use the {kind} and waits until their tasks are replaced. Only for manually created {kind}s:
        to change one that belongs to a stack, edit the stack's files.""",
    )
    @click.argument("name")
    @click.argument("path", metavar="FILE")
    @wait_options
    @result_option
    @host_option
    @pass_invocation
    def update(invocation: Invocation, name: str, path: str, detach: bool, timeout: Duration) -> None:
        request = ContentRequest(kind=kind, name=name, data=read_file_or_stdin(path, limit))
        with invocation.daemon() as daemon:
            found = next((item for item in _list_objects(daemon, kind) if item.name == name), None)
            users = found.services if found else ()
            if not users:
                daemon.call(UPDATE_CONTENT, request)
                if isinstance(found, SecretView) and found.settings:
                    report(name, f"{name}: updated for the cluster setting {' and '.join(found.settings)}")
                else:
                    report(name, f"{name}: not used by any service")
                return
        change_services(
            invocation, users, lambda daemon: daemon.call(UPDATE_CONTENT, request).items, detach=detach, timeout=timeout
        )

    return update


def _list_objects(daemon: Daemon, kind: ExternalKind) -> Iterable[ConfigView | SecretView]:
    if kind is ExternalKind.CONFIG:
        return daemon.call(CONFIGS, Empty()).items
    return daemon.call(SECRETS, Empty()).items


def remove_command(kind: ExternalKind) -> click.Command:
    """Build the `rm NAME...` command for networks, configs or secrets."""

    @click.command("rm", epilog=example(f"stackd {kind} rm old"), help=f"Remove one or more unused {kind}s.")
    @click.argument("names", nargs=-1, required=True)
    @override_option
    @result_option
    @host_option
    @pass_invocation
    def rm(invocation: Invocation, names: tuple[str, ...], override: bool) -> None:
        with invocation.daemon() as daemon:
            for name in names:
                daemon.call(REMOVE_OBJECT, RemoveRequest(kind=kind, name=name, override=override))
                report(name)

    return rm
