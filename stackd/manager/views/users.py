"""Problems of the cluster's remote users. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from stackd.api.views import ACT, KNOW, ProblemView
from stackd.base.formatting import describe_expiry
from stackd.base.time import DAY, Instant
from stackd.engine.state.values.user_certificates import is_expiry_near, renewal_command
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.security.authority import roots_expiry

REMINDERS_NS = 7 * DAY


def user_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each user as whom the CI jobs of any repository can log in. Earlier releases accepted such users."""
    for user in view.users.values():
        if user.oidc is not None and (claim := user.oidc.missing_claim):
            yield ProblemView(
                level=ACT,
                kind="user",
                code="cluster.user.oidc",
                subject=user.name,
                what=f"other people's CI jobs can log in as {user.name}",
                why=f"anybody can get tokens from {user.oidc.issuer}, and no claim names a repository or its owner",
                next=f"run `stackd user rm {user.name}`, and add the user again with `--claim {claim}=VALUE`",
            )


def user_expiry_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a warning for each user whose latest certificate ends soon or has ended."""
    if (authority := view.authority) is None:
        return
    issuers = {one.issuer for one in (authority, authority.rotation) if one is not None}
    for user in view.users.values():
        if (latest := user.certificate) is None:
            continue
        if latest.issuer not in issuers:
            end = "was revoked when the root certificate was rotated"
        elif is_expiry_near(latest.until, latest.life_ns, now) and latest.until != roots_expiry(authority.root_pem):
            end = describe_expiry(latest.until, now)
        else:  # if it ends with the root, only a rotation helps, and the root is reported
            continue
        renew = " ".join((renewal_command(user.name, user.role, latest.life_ns), *map(shlex.quote, _options(user.limit))))
        yield ProblemView(
            level=KNOW,
            kind="certificate",
            subject=f"user {user.name}",
            what=f"the context or token of user {user.name} {end}",
            next=f"run `{renew}`, with --token for CI; or remove the user with `stackd user rm {user.name}`",
            remind_daily=0 < latest.until - now < REMINDERS_NS,
        )


def _options(limit: StackLimit | None) -> Iterator[str]:
    if limit is None:
        return
    yield from ("--stacks", ",".join(limit.stacks))
    if limit.hosts:
        yield from ("--hosts", ",".join(limit.hosts))
    for path in limit.allowed:
        yield from ("--allow", path)
    if limit.decrypts:
        yield "--decrypt"
    if limit.may_exec:
        yield "--exec"
