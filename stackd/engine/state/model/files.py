"""The records of configs and secrets, and of their content."""

from __future__ import annotations

from stackd.base.ids import BlobDigest
from stackd.base.records import Pairs, Record
from stackd.base.time import Instant


class Config(Record, tag="config"):
    """A named config. `digest` identifies its data, which is stored separately; tasks reference the data by digest, not the
    config.

    `stack` is the stack that defines it, or "" if it was created manually.
    """

    name: str
    id: str
    digest: BlobDigest
    created_at: Instant
    updated_at: Instant
    stack: str = ""
    labels: Pairs = ()
    template: str = ""
    version: int = 0
    removing: bool = False

    @property
    def key(self) -> str:
        return self.name


class Secret(Record, tag="secret"):
    """A named secret. `digest` identifies its encrypted data, which is stored separately. With a `driver`, a plugin provides
    the data instead.
    """

    name: str
    id: str
    digest: BlobDigest
    created_at: Instant
    updated_at: Instant
    stack: str = ""
    labels: Pairs = ()
    template: str = ""
    driver: str = ""
    driver_options: Pairs = ()
    version: int = 0
    removing: bool = False

    @property
    def key(self) -> str:
        return self.name


class Blob(Record, tag="blob"):
    """The content of a config or secret. Secrets are `sealed`, that is, encrypted with the cluster key."""

    digest: BlobDigest
    data: bytes
    sealed: bool = False
    staged_at: Instant = Instant(0)

    @property
    def key(self) -> str:
        return self.digest

    def __repr__(self) -> str:
        return f"Blob(digest={self.digest!r}, sealed={self.sealed}, data=<{len(self.data)} bytes>)"
