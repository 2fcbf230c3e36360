"""The public views of previews and of promotions between sources. `views` embeds them."""

from __future__ import annotations

import msgspec


class PreviewView(msgspec.Struct, frozen=True, kw_only=True):
    """A temporary stack, which is removed with its volumes at `expires_at`."""

    stack: str
    expires_at: str
    urls: tuple[str, ...] = ()


class PromotionView(msgspec.Struct, frozen=True, kw_only=True):
    """The newest commit of the source `after`, which a source that follows it may not deploy yet.

    `state` is none (there is no commit), rolling, failed, unhealthy, incomplete, or healthy (but only `until` then will it have
    been so for long enough). `message` says the same in words.
    """

    after: str
    commit: str
    state: str
    message: str
    until: str | None = None
