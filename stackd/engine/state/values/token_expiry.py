"""What a forge has said about the end of a source's token."""

from __future__ import annotations

import enum

from stackd.base.records import Record
from stackd.base.time import Instant


class TokenUse(enum.StrEnum):
    """Where a source keeps a token: in its credentials, in the secret of `commit_status.token`, or with its previews."""

    FETCH = "fetch"
    STATUSES = "statuses"
    PREVIEWS = "previews"


class TokenExpiry(Record):
    """`fingerprint` is a keyed digest of the token, by which a new leader sees whether it was replaced."""

    use: TokenUse
    fingerprint: str
    until: Instant
