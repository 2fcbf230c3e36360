"""Interfaces that the manager's packages share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from stackd.base.ids import BlobDigest
from stackd.engine.admit.inputs import Input, Reply
from stackd.raft.sealing import Sealer
from stackd.security.keys import Purpose

Submit = Callable[[Input], Awaitable[Reply]]


Command = Callable[..., Awaitable[None]]
"""Has inputs decided on, one after the other; raises Refused or NotFound if one of them is refused."""


OpenBlob = Callable[[bytes, BlobDigest], bytes]
"""Decrypts a sealed blob; raises StackdError if it was not sealed by this cluster under that name."""


class SecretKeeper(Protocol):
    """What intake needs of the cluster's keys."""

    def name_secret(self, data: bytes) -> BlobDigest: ...

    def seal_blob(self, data: bytes, digest: BlobDigest) -> bytes: ...


class FileKeeper(SecretKeeper, Protocol):
    """What this needs of the cluster's keys."""

    def open_blob(self, sealed: bytes, digest: BlobDigest) -> bytes: ...

    def sealer(self, purpose: Purpose) -> Sealer: ...
