"""Handlers for the age keys of the cluster and of its environments, which decrypt SOPS-encrypted secrets.

Private keys stay encrypted in the replicated state. A user who edits a SOPS file receives only that file's data key.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from stackd.api.control.environment_keys import (
    ADD_ENVIRONMENT_KEY,
    BIND_KEY,
    ENVIRONMENT_KEYS,
    AddEnvironmentKeyRequest,
    BindKeyRequest,
    EnvironmentKeys,
    EnvironmentKeyView,
)
from stackd.api.control.file_keys import (
    ADD_FILE_KEY,
    FILE_KEYS,
    OPEN_FILE_KEY,
    AddFileKeyRequest,
    FileKeys,
    OpenedFileKey,
    OpenFileKeyRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import FileKeyView, rfc3339
from stackd.base.errors import Refused
from stackd.base.time import Instant
from stackd.engine.admit.inputs import AddFileKey, ChangeEnvironmentKey
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.values import FileKey
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.sops import KeyUser, environment_keys, file_keys, identities
from stackd.security import age
from stackd.security.keys import Purpose
from stackd.spec.named_environment import NamedEnvironment

log = logging.getLogger(__name__)


class SopsKeyHandlers:
    """RPC handlers for the age keys that decrypt SOPS files. `command` submits a state change and raises Refused if it is
    rejected.
    """

    def __init__(
        self,
        view: Callable[[], View],
        command: Callable[[AddFileKey | ChangeEnvironmentKey], Awaitable[None]],
        sealer: BlobSealer,
    ) -> None:
        self._view = view
        self._command = command
        self._sealer = sealer

    @handles(FILE_KEYS)
    async def file_keys(self, request: Empty, caller: Caller) -> FileKeys:
        return FileKeys(items=_views(file_keys(self._view())))

    @handles(ADD_FILE_KEY)
    async def add_file_key(self, request: AddFileKeyRequest, caller: Caller) -> FileKeys:
        """Generate or import an age key. Raises StackdError("security.age.key") for an invalid identity."""
        key = self._new_key(request.identity)
        await self._command(AddFileKey(key=key, principal=caller.principal, only_first=request.only_first))
        return await self.file_keys(Empty(), caller)

    @handles(OPEN_FILE_KEY)
    async def open_file_key(self, request: OpenFileKeyRequest, caller: Caller) -> OpenedFileKey:
        who, view = KeyUser.of(caller), self._view()
        keys = (*who.keys_in(view), *(declaration(view).recovery_keys if who.is_admin else ()))
        key = age.decrypt(request.messages, identities(keys, self._sealer))
        if key is None:
            hint = "run `stackd secret keygen --show` to print the cluster's keys"
            raise Refused("secret.file.no_key", "cannot decrypt the file: the cluster has none of its keys", hint=hint)
        log.info("decrypted the data key of a SOPS file: who=%s", caller.principal)
        return OpenedFileKey(key=key)

    @handles(ENVIRONMENT_KEYS)
    async def environment_keys(self, request: Empty, caller: Caller) -> EnvironmentKeys:
        items = (
            EnvironmentKeyView(
                name=one.name,
                keys=_views(one.keys),
                sources=one.sources if caller.limit is None else (),
                users=tuple(name for name in one.users if caller.limit is None or name == caller.principal.name),
            )
            for one in environment_keys(self._view())
        )
        return EnvironmentKeys(items=tuple(items), recovery=_views(declaration(self._view()).recovery_keys))

    @handles(ADD_ENVIRONMENT_KEY)
    async def add_environment_key(self, request: AddEnvironmentKeyRequest, caller: Caller) -> EnvironmentKeys:
        if not request.name:
            raise Refused("environment.name.bad", "cannot add a key: the environment has no name")
        NamedEnvironment(request.name).check()
        key = self._new_key(request.identity)
        await self._command(
            ChangeEnvironmentKey(name=request.name, principal=caller.principal, key=key, only_first=request.only_first)
        )
        return await self.environment_keys(Empty(), caller)

    @handles(BIND_KEY)
    async def bind_key(self, request: BindKeyRequest, caller: Caller) -> EnvironmentKeys:
        await self._command(
            ChangeEnvironmentKey(
                name=request.name,
                principal=caller.principal,
                sources=request.sources,
                users=request.users,
                unbind=request.unbind,
            )
        )
        return await self.environment_keys(Empty(), caller)

    def _new_key(self, imported: str) -> FileKey:
        return seal_key(imported or age.new_identity(), self._sealer, self._view().now)


def seal_key(identity: str, sealer: BlobSealer, now: Instant) -> FileKey:
    """Return the record of a private age key. Raises StackdError("security.age.key")."""
    recipient = age.recipient_of(identity)
    sealed = sealer.sealer(Purpose.FILE_KEY).seal(identity.encode(), recipient.encode())
    return FileKey(recipient=recipient, sealed=sealed, created_at=now)


def _views(keys: tuple[FileKey, ...]) -> tuple[FileKeyView, ...]:
    return tuple(FileKeyView(recipient=key.recipient, created_at=rfc3339(key.created_at)) for key in reversed(keys))
