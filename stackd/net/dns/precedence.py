"""Decides which service a DNS name leads to if several stacks answer to it. The order of deployment plays no part.

The fallback server uses this too, so it imports nothing.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from stackd.net.desired_state import NetworkService

Claim = tuple[int, tuple[str, ...]]
"""A service's right to a name: one of the ranks below, and the limited users who can change the service."""

FULL_NAME, SHORT_NAME, LIMITED_NAME, LIMITED_ALIAS, PREVIEW_NAME, PRIVATE_NAME = range(6)


def claim_to(service: NetworkService, name: str) -> Claim:
    """Return the right of a service to its full name, to an alias, or to the host name of a task."""
    if name == service.name and service.stack not in ("", name):
        return FULL_NAME, ()
    if not (service.limited_users or service.is_preview):
        return SHORT_NAME, ()
    is_own = name == service.name.removeprefix(f"{service.stack}_")
    if not service.is_preview:
        return LIMITED_NAME if is_own else LIMITED_ALIAS, service.limited_users
    if "." in name or ("_" in name and not is_own and not name.startswith(f"{service.stack}_")):
        return PRIVATE_NAME, ()  # it may be a public host name, or the full name of a service that is absent
    return PREVIEW_NAME, service.limited_users


def best_claim(claims: Sequence[Claim]) -> Claim | None:
    """Return the claim that wins for a task of a third stack. None wins between different limited users."""
    best = min(claims, key=lambda claim: (claim[0], len(claim[1])), default=None)
    if best is None or best[0] == PRIVATE_NAME:
        return None
    return best if all(set(best[1]) <= set(users) for rank, users in claims if rank == best[0]) else None


def format_claim(claim: Claim) -> str:
    """Return a claim as a word for a table file. The `!` keeps it from being taken for a name."""
    return ",".join((f"!{claim[0]}", *claim[1]))


def parse_claim(word: str) -> Claim:
    """Read the last word of a line in a table file."""
    rank, *users = word[1:].split(",")
    return int(rank), tuple(users)
