"""Remembers the content that transfers in progress count on, although no record names it yet."""

from __future__ import annotations

import time
from collections.abc import Hashable, Iterable
from typing import NamedTuple

CLAIM_SECONDS = 3600.0
"""Time after which a transfer is taken to be abandoned."""

MAX_CLAIMS = 65_536


class _Claim(NamedTuple):
    transfers: int
    renewed_at: float


class ContentClaims:
    """The claims of each owner, such as a user or a build. They are counted, because one user may upload twice at once."""

    def __init__(self) -> None:
        self._claims: dict[tuple[Hashable, str], _Claim] = {}

    def add(self, owner: Hashable, digests: Iterable[str]) -> None:
        """Claim content for one more transfer."""
        for digest in digests:
            self._put(owner, digest, self._take(owner, digest) + 1)

    def renew(self, owner: Hashable, digests: Iterable[str]) -> None:
        """Claim content for a transfer that may have claimed it already."""
        for digest in digests:
            self._put(owner, digest, self._take(owner, digest) or 1)

    def release(self, owner: Hashable, digests: Iterable[str]) -> None:
        """End the claims of one transfer."""
        for digest in digests:
            claim = self._claims.pop((owner, digest), None)
            if claim is not None and claim.transfers > 1:
                self._claims[owner, digest] = claim._replace(transfers=claim.transfers - 1)

    def digests(self) -> set[str]:
        return {digest for (_, digest), claim in self._claims.items() if _is_valid(claim)}

    def _take(self, owner: Hashable, digest: str) -> int:
        claim = self._claims.pop((owner, digest), None)
        return claim.transfers if claim is not None and _is_valid(claim) else 0

    def _put(self, owner: Hashable, digest: str, transfers: int) -> None:
        self._claims[owner, digest] = _Claim(transfers, time.monotonic())
        if len(self._claims) > MAX_CLAIMS:
            del self._claims[next(iter(self._claims))]


def _is_valid(claim: _Claim) -> bool:
    return time.monotonic() - claim.renewed_at < CLAIM_SECONDS
