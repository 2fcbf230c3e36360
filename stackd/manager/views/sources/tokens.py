"""The problem of a source's token that is about to expire."""

from __future__ import annotations

from collections.abc import Iterator
from typing import assert_never

from stackd.api.views import ACT, KNOW, ProblemView
from stackd.base.formatting import describe_expiry
from stackd.base.time import DAY, Instant
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values.token_expiry import TokenUse
from stackd.engine.state.view import View

WARNING_NS = 14 * DAY
URGENT_NS = 3 * DAY
"""Times before its expiry at which a token is reported: first as a warning, then as a problem that needs action."""


def token_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for each token that its forge says will expire soon, or that has expired since."""
    for status in view.source_statuses.values():
        for expiry in status.token_expiries:
            if expiry.until - now > WARNING_NS:
                continue
            token, why, step = _describe(view, status, expiry.use)
            is_urgent = expiry.until - now <= URGENT_NS
            yield ProblemView(
                level=ACT if is_urgent else KNOW,
                kind="token",
                subject=status.name,
                source=status.name,
                what=f"{token} {describe_expiry(expiry.until, now)}",
                why=why,
                effect="running services are not affected",
                next=f"create a new token on the git host, and {step}",
                remind_daily=is_urgent,
            )


def _describe(view: View, status: SourceStatus, use: TokenUse) -> tuple[str, str, str]:
    """Return the token's name, what needs it, and the step that replaces it."""
    name = status.name
    match use:
        case TokenUse.FETCH:
            step = f"run `stackd source update {name} --token-file FILE`"
            if _is_declared(view, f"sources.{name}"):
                step = f"commit it, encrypted, in the file that the cluster file names for the token of {name}"
            return f"the token of source {name}", "the source logs in to its git host with it", step
        case TokenUse.STATUSES:
            secret = status.outlets.token
            step = f"run `stackd secret update {secret} FILE`"
            if _is_declared(view, f"secrets.{secret}"):
                step = f"commit it, encrypted, in the file that the cluster file names for {secret}"
            elif (row := view.secrets.get(secret)) is not None and row.stack:
                step = f"deploy the stack {row.stack} with it"
            return f"the token in the secret {secret}", f"source {name} posts commit statuses with it", step
        case TokenUse.PREVIEWS:
            step = f"run `stackd source previews {name} --token-file FILE`"
            return f"the token for the previews of source {name}", "pull requests can't be listed without it", step
        case _:
            assert_never(use)


def _is_declared(view: View, path: str) -> bool:
    return path in dict(declaration(view).owned)
