"""Handlers for the cluster's age keys, which decrypt the SOPS-encrypted secrets in git repositories.

Private keys stay encrypted in the replicated state. A user who edits a SOPS file receives only that file's data key.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from stackd.api.control import service
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import FileKeyView, rfc3339
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import AddFileKey
from stackd.engine.state.values import FileKey
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.sops import file_keys, identities
from stackd.security import age
from stackd.security.keys import Purpose

log = logging.getLogger(__name__)


class SopsKeyHandlers:
    """RPC handlers for the age keys that decrypt SOPS files. `command` submits a state change and raises Refused if it is
    rejected.
    """

    def __init__(self, view: Callable[[], View], command: Callable[[AddFileKey], Awaitable[None]], sealer: BlobSealer) -> None:
        self._view = view
        self._command = command
        self._sealer = sealer

    @handles(service.FILE_KEYS)
    async def file_keys(self, request: Empty, caller: Caller) -> service.FileKeys:
        keys = reversed(file_keys(self._view()))
        return service.FileKeys(
            items=tuple(FileKeyView(recipient=key.recipient, created_at=rfc3339(key.created_at)) for key in keys)
        )

    @handles(service.ADD_FILE_KEY)
    async def add_file_key(self, request: service.AddFileKeyRequest, caller: Caller) -> service.FileKeys:
        """Generate or import an age key. Raises StackdError("security.age.key") for an invalid identity."""
        identity = request.identity or age.new_identity()
        recipient = age.recipient_of(identity)
        sealed = self._sealer.sealer(Purpose.FILE_KEY).seal(identity.encode(), recipient.encode())
        key = FileKey(recipient=recipient, sealed=sealed, created_at=self._view().now)
        await self._command(AddFileKey(key=key, principal=caller.principal, only_first=request.only_first))
        return await self.file_keys(Empty(), caller)

    @handles(service.OPEN_FILE_KEY)
    async def open_file_key(self, request: service.OpenFileKeyRequest, caller: Caller) -> service.OpenedFileKey:
        key = age.decrypt(request.messages, identities(file_keys(self._view()), self._sealer))
        if key is None:
            hint = "run `stackd secret keygen --show` to print the cluster's keys"
            raise Refused("secret.file.no_key", "cannot decrypt the file: the cluster has none of its keys", hint=hint)
        log.info("decrypted the data key of a SOPS file: who=%s", caller.principal)
        return service.OpenedFileKey(key=key)
