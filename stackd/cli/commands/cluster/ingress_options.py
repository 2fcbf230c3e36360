"""The options of `stackd cluster update` that configure the ingress proxies."""

from __future__ import annotations

import tomllib
from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from stackd.api.control.cluster_settings import IngressRequest
from stackd.api.views import ClusterView
from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.key_options import key_option
from stackd.spec.cluster_file.keys import SETTINGS
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.load import parse
from stackd.spec.nodes import plain
from stackd.spec.routing.traefik_middlewares import labels_of_configuration, middlewares_in
from stackd.spec.syntax import shorthand
from stackd.spec.yaml.decoding import text_of
from stackd.util.input_files import read_path

_OPTIONS = (
    key_option(SETTINGS["ingress"]["trusted_proxies"]),
    click.option("--trusted-proxy-rm", multiple=True, metavar="CIDR", help="Remove a trusted proxy network (repeatable)."),
    key_option(SETTINGS["ingress"]["middlewares"], multiple=True),
    key_option(SETTINGS["ingress"]["default_rule"]),
    key_option(SETTINGS["ingress"]["access_log"], default=None),
    key_option(SETTINGS["ingress"]["keep_requests"], default=None),
    key_option(SETTINGS["ingress"]["header_limit"], type=str),
    key_option(SETTINGS["ingress"]["health_path"]),
    key_option(SETTINGS["ingress"]["entry_dns"]),
    click.option(
        "--entry-dns-rm",
        multiple=True,
        metavar="NAME",
        help="Remove the entry nodes from this name's DNS records, except for its last address (repeatable).",
    ),
)


def ingress_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the ingress options to a command, which receives them as `ingress`: an IngressRequest, or None if none was given."""

    @wraps(command)
    def run(*arguments: Any, **options: Any) -> None:
        files, limit = options.pop("middlewares"), options.pop("header_limit")
        health_path = options.pop("health_path")
        request = IngressRequest(
            trust=options.pop("trusted_proxy_add"),
            distrust=options.pop("trusted_proxy_rm"),
            access_log=options.pop("access_log"),
            keep_requests=options.pop("keep_requests"),
            header_limit=None if limit is None else shorthand.byte_size(limit),
            middlewares=_read_middlewares(files) if files else None,
            default_rule=options.pop("default_rule"),
            health_path="" if health_path == "off" else health_path,
            entry_dns_add=options.pop("entry_dns_add"),
            entry_dns_remove=options.pop("entry_dns_rm"),
        )
        command(*arguments, **options, ingress=request if request != IngressRequest() else None)

    for option in reversed(_OPTIONS):
        run = option(run)
    return run


def check_entry_dns_applied(request: IngressRequest | None, settings: ClusterView) -> None:
    """Raise Refused if the leader has ignored `--entry-dns-add`, as one of the previous release does."""
    if request is not None and request.entry_dns_add and not (settings.ingress and settings.ingress.entry_dns):
        hint = "upgrade all managers; `stackd node ls -o wide` shows their versions"
        raise Refused("cluster.upgrading", "--entry-dns-add needs a newer version of stackd on the leader", hint=hint)


def _read_middlewares(files: tuple[str, ...]) -> dict[str, str]:
    """Return the middlewares in Traefik's configuration files as labels, and warn of those that stackd can't apply."""
    labels: dict[str, str] = {}
    for file in files if files != ("off",) else ():
        found = labels_of_configuration(_parse_file(file))
        if repeated := middlewares_in(found).keys() & middlewares_in(labels).keys():
            raise StackdError("cluster.setting", f"{file} defines the middleware {min(repeated)} again", hint="remove one")
        labels |= found
    if not labels and files != ("off",):
        raise StackdError(
            "cluster.setting", f"no middlewares in {', '.join(files)}", hint="define the middlewares under http.middlewares"
        )
    for middleware in middlewares_in(labels).values():
        if middleware.problem is not None:
            click.echo(f"warning: {middleware.problem.message}, so routes that use it answer 503", err=True)
            click.echo(f"  hint: {middleware.problem.hint}", err=True)
    return labels


def _parse_file(file: str) -> Any:
    try:
        data = read_path(file)
        if file.lower().endswith(".toml"):
            return tomllib.loads(text_of(data))
    except (OSError, ValueError) as error:
        raise StackdError("cluster.setting", f"cannot read {file}: {getattr(error, 'strerror', error)}") from error
    problems = Problems()
    tree = parse(data, file, problems)
    problems.raise_errors()
    return plain(tree)
