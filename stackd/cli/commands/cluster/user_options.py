"""The options of `stackd user add` that restrict a user: the limit to some stacks, and the login with an OIDC token."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import wraps
from typing import Any

import click

from stackd.cli.commands.key_options import key_option
from stackd.engine.state.values.user_limits import OidcBinding, StackLimit
from stackd.spec.cluster_file.keys import USERS


@dataclass(frozen=True, slots=True)
class Restrictions:
    """The restrictions on a user that the command-line options request: a limit to some stacks, and OIDC login. Each is None if
    it wasn't requested.
    """

    limit: StackLimit | None
    oidc: OidcBinding | None

    def __bool__(self) -> bool:
        return self.limit is not None or self.oidc is not None


_OPTIONS = (
    key_option(USERS["stacks"]),
    key_option(USERS["hosts"]),
    key_option(USERS["allow"]),
    key_option(USERS["decrypt"], is_flag=True),
    key_option(USERS["exec"], "may_exec", is_flag=True),
    key_option(USERS["issuer"]),
    key_option(USERS["claims"]),
)


def restriction_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that restrict a user, and pass them to the command as `restrictions`."""

    @wraps(command)
    def with_restrictions(
        *arguments: Any,
        stacks: tuple[str, ...],
        hosts: tuple[str, ...],
        allow: tuple[str, ...],
        decrypt: bool,
        may_exec: bool,
        issuer: str | None,
        claim: tuple[str, ...],
        **others: Any,
    ) -> None:
        if (hosts or allow or decrypt) and not stacks:
            raise click.UsageError("--hosts, --allow and --decrypt need --stacks")
        if may_exec and not stacks:
            raise click.UsageError("--exec needs --stacks, which names the stacks whose secrets and data the user may read")
        limit = None
        if stacks:
            limit = StackLimit(stacks=_split(stacks), hosts=_split(hosts), allowed=allow, decrypts=decrypt, may_exec=may_exec)
        command(*arguments, restrictions=Restrictions(limit, _binding(issuer, claim)), **others)

    decorated: Callable[..., None] = with_restrictions
    for option in reversed(_OPTIONS):
        decorated = option(decorated)
    return decorated


def _split(values: Iterable[str]) -> tuple[str, ...]:
    return tuple(filter(None, (part.strip() for value in values for part in value.split(","))))


def _binding(issuer: str | None, claims: tuple[str, ...]) -> OidcBinding | None:
    if issuer is None:
        if claims:
            raise click.UsageError("--claim needs --issuer")
        return None
    if not claims:
        raise click.UsageError(
            "--issuer needs a --claim, such as repository_id=4711: otherwise any user of that OIDC issuer could log in"
        )
    if bad := [claim for claim in claims if "=" not in claim]:
        raise click.BadParameter(f"{bad[0]!r} is not of the form NAME=VALUE", param_hint="--claim")
    return OidcBinding(issuer=issuer, claims=tuple((name, value) for name, _, value in (one.partition("=") for one in claims)))
