"""The expiry of a source's token, as its forge has named it."""

from __future__ import annotations

import enum

from stackd.base.records import Record
from stackd.base.time import Instant


class TokenUse(enum.StrEnum):
    """The place of a source's token: its credentials, the secret of `commit_status.token`, or the settings of its previews."""

    FETCH = "fetch"
    STATUSES = "statuses"
    PREVIEWS = "previews"


class TokenExpiry(Record):
    """`fingerprint` is a keyed digest of the token, by which a new leader sees whether it was replaced."""

    use: TokenUse
    fingerprint: str
    until: Instant
