"""A node's encryption keys: the cluster key, the log keys, and the key-encryption key that wraps them.

    key-encryption key   wraps the other keys in the key file; also stored there, unless autolock is on
    cluster key          shared by all managers: encrypts secrets and backups, and derives secret digests
    log keys             specific to this node: encrypt its Raft log and snapshots

A key file can hold several log keys: new segments and snapshots use the newest, and existing files name their key. Rotating the
key-encryption key rewraps the other keys. With autolock, it is called the unlock key and only the user has it; nothing on disk
can be decrypted without it.

Every change is written to the key file before it takes effect in memory.

Log keys never cross the network, and no command rotates them.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
from collections.abc import Collection
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.security import keyfile
from stackd.security.keyfile import REPLACE_NODE_HINT, KeyFileContents, WrappedKey
from stackd.security.keys import KEY_BYTES, AesGcmSealer, Purpose, RootKey

_UNLOCK_PREFIX = "stackd-unlock-1-"
_CHECK_BYTES = 3
_CLUSTER = b"cluster"
_LOG = b"log"


class LogKeys:
    """The keys that encrypt a node's Raft log and snapshots at rest. The newest encrypts new files; older ones are looked up by
    ID to read existing files.
    """

    def __init__(self, keys: Collection[bytes]) -> None:
        self._sealers = {sealer.key_id: sealer for sealer in map(AesGcmSealer, keys)}
        self._current = next(reversed(self._sealers.values()))

    @property
    def current(self) -> AesGcmSealer:
        return self._current

    def find(self, key_id: str) -> AesGcmSealer | None:
        return self._sealers.get(key_id)


class NodeKeys:
    """A node's encryption keys, decrypted from its key file: `cluster`, which all managers share for secrets and backups, and
    `log`, for this node's Raft files. Use `create`, `open` or `parse` to get an instance.
    """

    def __init__(self, path: Path, contents: KeyFileContents, kek: RootKey) -> None:
        wrapper = kek.sealer(Purpose.WRAP)
        self._path = path
        self._contents = contents
        self._kek = kek
        self.cluster = RootKey(_unwrap(path, wrapper, contents.cluster, _CLUSTER))
        self.log = LogKeys([_unwrap(path, wrapper, log, _LOG) for log in contents.logs])

    def __repr__(self) -> str:
        return f"NodeKeys({self._path}, cluster={self.cluster.key_id}, log={self.log.current.key_id})"

    @classmethod
    def create(cls, path: Path, cluster: RootKey | None = None) -> NodeKeys:
        """Generate a new node's encryption keys and save them at `path`. `cluster` is the key that all managers share to
        encrypt secrets; it is generated too if not given.

        Raises StackdError("security.key.exists") or ("security.key.not_written").
        """
        kek = RootKey.generate()
        contents = _wrap_keys(kek, cluster or RootKey.generate(), [secrets.token_bytes(KEY_BYTES)], store_kek=True)
        keyfile.create(path, contents)
        return cls(path, contents, kek)

    @classmethod
    def open(cls, path: Path, unlock_key: str = "") -> NodeKeys:
        """Read and decrypt a key file. A version 1 file is upgraded in place, keeping its keys.

        Raises the errors of `keyfile.read`, security.key.locked if an unlock key is required, .wrong_unlock_key or
        .bad_unlock_key if `unlock_key` is incorrect, or .damaged if decryption fails. Nothing is changed on error.
        """
        parsed = keyfile.read(path)
        if isinstance(parsed, KeyFileContents):
            return cls(path, parsed, _resolve_kek(path, parsed, unlock_key))
        contents, kek = _upgrade_version_1(parsed)
        keyfile.replace(path, contents)
        return cls(path, contents, kek)

    @classmethod
    def parse(cls, content: bytes, path: Path, unlock_key: str = "") -> NodeKeys:
        """Load a node's encryption keys from `content`, a copy of its key file such as the one in a backup. Raises StackdError
        with a security.key.* code if the copy is damaged or a correct `unlock_key` is missing.

        `path` is where later changes are saved; this method writes nothing.
        """
        parsed = keyfile.parse("the copy of the key file", content)
        if isinstance(parsed, KeyFileContents):
            return cls(path, parsed, _resolve_kek(path, parsed, unlock_key))
        contents, kek = _upgrade_version_1(parsed)
        return cls(path, contents, kek)

    @property
    def autolock(self) -> bool:
        """Return True if the unlock key is required to start the node."""
        return self._contents.has_autolock

    def copy(self) -> bytes:
        """Return the key file's bytes for inclusion in a backup. Unless autolock is on, they expose every key."""
        return keyfile.serialize(self._contents)

    def copy_to(self, path: Path) -> NodeKeys:
        """Create a key file at `path` for another node. It has the same autolock setting and the same cluster-wide key for
        secrets, but a new key for that node's Raft log.

        Raises StackdError("security.key.exists") or ("security.key.not_written").
        """
        contents = _wrap_keys(self._kek, self.cluster, [secrets.token_bytes(KEY_BYTES)], store_kek=not self.autolock)
        keyfile.create(path, contents)
        return NodeKeys(path, contents, self._kek)

    def rotate_key_encryption_key(self) -> None:
        """Rewrap the keys with a new key-encryption key and store it in the key file, which turns autolock off.

        Raises StackdError("security.key.not_written"), and changes nothing in that case.
        """
        self._rewrap(RootKey.generate(), store_kek=True)

    def lock(self, unlock_key: str = "") -> str:
        """Turn autolock on or change the unlock key, and return the unlock key. It is not stored anywhere.

        A new key is generated unless `unlock_key` is given. Raises StackdError with security.key.not_written or
        .bad_unlock_key, and changes nothing in that case.
        """
        kek = _parse_unlock_key(unlock_key) if unlock_key else RootKey.generate()
        self._rewrap(kek, store_kek=False)
        return _format_unlock_key(kek)

    def set_unlock_key(self, unlock_key: str) -> bool:
        """Lock the key file with `unlock_key`, or turn autolock off if it is "". Return True if anything changed.

        Raises the errors of `lock`.
        """
        if not unlock_key:
            if not self.autolock:
                return False
            self.rotate_key_encryption_key()
            return True
        if self.autolock and _parse_unlock_key(unlock_key).key_id == self._kek.key_id:
            return False
        self.lock(unlock_key)
        return True

    def _rewrap(self, kek: RootKey, *, store_kek: bool) -> None:
        wrapper = self._kek.sealer(Purpose.WRAP)
        logs = [_unwrap(self._path, wrapper, log, _LOG) for log in self._contents.logs]
        contents = _wrap_keys(kek, self.cluster, logs, store_kek=store_kek)
        keyfile.replace(self._path, contents)
        self._contents, self._kek = contents, kek


def new_unlock_key() -> str:
    """Generate a new unlock key for autolock, in the text form that is shown to the user."""
    return _format_unlock_key(RootKey.generate())


def _wrap_keys(kek: RootKey, cluster: RootKey, logs: Collection[bytes], *, store_kek: bool) -> KeyFileContents:
    wrapper = kek.sealer(Purpose.WRAP)
    return KeyFileContents(
        kek_id=kek.key_id,
        kek=kek.material if store_kek else b"",
        cluster=_wrap(wrapper, cluster.key_id, cluster.material, _CLUSTER),
        logs=tuple(_wrap(wrapper, AesGcmSealer(log).key_id, log, _LOG) for log in logs),
    )


def _upgrade_version_1(root: bytes) -> tuple[KeyFileContents, RootKey]:
    """Convert an old (version 1) key file, whose single key `root` protected both secrets and the Raft log, to the current
    format with separate keys. Return the new contents and the new key-encryption key that wraps them.
    """
    kek, cluster = RootKey.generate(), RootKey(root)
    return _wrap_keys(kek, cluster, [cluster.derive(Purpose.LOG)], store_kek=True), kek


def _wrap(wrapper: AesGcmSealer, key_id: str, material: bytes, role: bytes) -> WrappedKey:
    return WrappedKey(key_id=key_id, sealed=wrapper.seal(material, role + b":" + key_id.encode()))


def _unwrap(path: Path, wrapper: AesGcmSealer, wrapped: WrappedKey, role: bytes) -> bytes:
    try:
        return wrapper.open(wrapped.sealed, role + b":" + wrapped.key_id.encode())
    except StackdError as exc:
        message = f"cannot decrypt key {wrapped.key_id} in {path}"
        raise StackdError("security.key.damaged", message, hint=REPLACE_NODE_HINT) from exc


def _resolve_kek(path: Path, contents: KeyFileContents, unlock_key: str) -> RootKey:
    """Return the key-encryption key from the key file or, with autolock, from `unlock_key`."""
    if not contents.has_autolock:
        if len(contents.kek) != KEY_BYTES:
            raise StackdError("security.key.damaged", f"{path} is not a valid stackd key file")
        return RootKey(contents.kek)
    if not unlock_key:
        message = f"the keys in {path} are locked"
        raise StackdError(
            "security.key.locked", message, hint="start with the unlock key that was shown when autolock was turned on"
        )
    kek = _parse_unlock_key(unlock_key)
    if kek.key_id != contents.kek_id:
        message = f"wrong unlock key for {path}"
        raise StackdError(
            "security.key.wrong_unlock_key", message, hint="use the newest unlock key; it changes with every rotation"
        )
    return kek


def _format_unlock_key(kek: RootKey) -> str:
    """Format an unlock key for the user: base32, which avoids easily confused characters, with a checksum."""
    text = base64.b32encode(kek.material + _unlock_key_checksum(kek.material)).decode().rstrip("=").lower()
    return _UNLOCK_PREFIX + text


def _parse_unlock_key(text: str) -> RootKey:
    """Parse an unlock key. Raises StackdError("security.key.bad_unlock_key"), whose message never includes the input."""
    bad = StackdError(
        "security.key.bad_unlock_key",
        "invalid or incomplete unlock key",
        hint=f"copy the entire key, which begins with {_UNLOCK_PREFIX}",
    )
    body = text.strip().lower().removeprefix(_UNLOCK_PREFIX).upper()
    try:
        raw = base64.b32decode(body + "=" * (-len(body) % 8))
    except ValueError as exc:  # not ASCII or not base32
        raise bad from exc
    material, check = raw[:KEY_BYTES], raw[KEY_BYTES:]
    if len(material) != KEY_BYTES or check != _unlock_key_checksum(material):
        raise bad
    return RootKey(material)


def _unlock_key_checksum(material: bytes) -> bytes:
    return hashlib.sha256(b"stackd/v1/unlock key" + material).digest()[:_CHECK_BYTES]
