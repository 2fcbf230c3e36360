"""Interfaces that the manager's packages share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

from stackd.base.ids import BlobDigest
from stackd.engine.admit.inputs import Input, Reply

if TYPE_CHECKING:
    from stackd.raft.sealing import Sealer
    from stackd.security.keys import Purpose


Submit = Callable[[Input], Awaitable[Reply]]


Execute = Callable[..., Awaitable[None]]
"""Submits commands that change the cluster state, in order, and waits until they are applied. Raises Refused or NotFound if one
of them is rejected.
"""


OpenBlob = Callable[[bytes, BlobDigest], bytes]
"""Decrypts stored data, such as a secret. Raises StackdError if it was not encrypted with this cluster's key for the given
digest.
"""


class SecretSealer(Protocol):
    """Interface to the cluster key for hashing and encrypting a secret before it is stored."""

    def secret_digest(self, data: bytes) -> BlobDigest: ...

    def seal_blob(self, data: bytes, digest: BlobDigest) -> bytes: ...


class BlobSealer(SecretSealer, Protocol):
    """Interface to the cluster key for encrypting and decrypting stored data."""

    def open_blob(self, sealed: bytes, digest: BlobDigest) -> bytes: ...

    def sealer(self, purpose: Purpose) -> Sealer: ...


class OffLoop(Protocol):
    """Runs a blocking function in a thread, as `asyncio.to_thread` does. The deterministic simulator, which has no threads,
    runs the function inline instead.
    """

    def __call__[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Awaitable[T]: ...
