"""Control service methods for the cluster's age keys, which decrypt SOPS files."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import PUBLIC
from stackd.api.views import FileKeyView
from stackd.engine.state.values import UserRole


class FileKeys(Message, frozen=True, kw_only=True):
    """The cluster's age keys, which decrypt SOPS files in git sources. New files are encrypted to the first key."""

    items: tuple[FileKeyView, ...]


class AddFileKeyRequest(Message, frozen=True, kw_only=True):
    """Request to add an age private key, or to generate one if `identity` is "". With `only_first`, do nothing if a key
    exists.
    """

    identity: str = ""
    only_first: bool = False

    def __repr__(self) -> str:
        return f"AddFileKeyRequest(only_first={self.only_first})"


class OpenFileKeyRequest(Message, frozen=True, kw_only=True):
    """Request to decrypt the data key of a SOPS file. `messages` has the encrypted key for each of the file's recipients."""

    messages: tuple[str, ...]


class OpenedFileKey(Message, frozen=True, kw_only=True):
    """The decrypted data key of a SOPS file. The repr omits it."""

    key: bytes

    def __repr__(self) -> str:
        return "OpenedFileKey()"


FILE_KEYS = Unary("Control.FileKeys", Empty, FileKeys, needs=UserRole.VIEWER, scope=PUBLIC)
ADD_FILE_KEY = Unary("Control.AddFileKey", AddFileKeyRequest, FileKeys)
OPEN_FILE_KEY = Unary("Control.OpenFileKey", OpenFileKeyRequest, OpenedFileKey)

FILE_KEY_METHODS = methods_in(globals())
