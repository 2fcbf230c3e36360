"""The API types for temporary preview stacks, and for the promotion of commits from one git source (such as staging) to the
next. The types in `api.views` embed them.
"""

from __future__ import annotations

import msgspec


class PreviewView(msgspec.Struct, frozen=True, kw_only=True):
    """A temporary stack, which is removed with its volumes at `expires_at`."""

    stack: str
    expires_at: str
    urls: tuple[str, ...] = ()


class PromotionView(msgspec.Struct, frozen=True, kw_only=True):
    """A commit that waits to be promoted: the newest commit of the upstream git source `after` (such as staging), which the
    downstream source may not deploy yet.

    `state` is the commit's state upstream: none (there is no commit), rolling, failed, unhealthy, incomplete, or healthy. A
    healthy commit must stay so until the time `until`. `message` describes the state for users.
    """

    after: str
    commit: str
    state: str
    message: str
    until: str | None = None
