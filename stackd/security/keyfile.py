"""Reads and writes the file in which a node stores its encryption keys.

  stackd-key:1:<root key>:<checksum>        version 1: a single root key; still readable
  stackd-key:2:<checksum>:<contents>        the key-encryption key (unless autolock is on) and the keys it wraps

The file is one line of text, readable only by its owner. All keys are in one file, so every change is a single atomic rename.
See `keyring.py` for the purpose of each key.
"""

from __future__ import annotations

import base64
import hashlib
import os
import secrets
import stat
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.base.records import Record, decoder, encode
from stackd.security.keys import KEY_BYTES

_TAG = "stackd-key"
_FIRST_VERSION = 1
_VERSION = 2
_MAX_BYTES = 256 * 1024
"""Maximum size of a key file, far above the size after a thousand key rotations."""

REPLACE_NODE_HINT = (
    "move the data directory away, but keep it for its volumes; then join this host again, or run `stackd cluster restore` if "
    "it was the only manager (see the manual's page on recovery)"
)
"""Hint for a lost or damaged file of the node's identity. No backup contains such a file by itself."""


class WrappedKey(Record):
    """A key encrypted with the key-encryption key."""

    key_id: str
    sealed: bytes


class KeyFileContents(Record):
    """The encryption keys that a node stores on disk: the cluster-wide key for secrets and the node's own Raft log keys, all
    encrypted with the key-encryption key `kek`. With autolock, `kek` is empty and only the user has it.
    """

    kek_id: str
    kek: bytes
    cluster: WrappedKey
    logs: tuple[WrappedKey, ...]
    """The keys for this node's Raft log and snapshots, oldest first. The last one encrypts new files; the others decrypt
    existing files.
    """

    @property
    def has_autolock(self) -> bool:
        return not self.kek


_decode_contents = decoder(KeyFileContents).decode


def read(path: Path) -> KeyFileContents | bytes:
    """Read the file that stores a node's encryption keys. Return its parsed contents or, for the old version 1 format, the
    single raw key that it holds.

    Raises StackdError with security.key.missing, .unreadable, .wrong_mode, .damaged or .newer_version.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    except FileNotFoundError as exc:
        message = f"key file {path} is missing; the data directory cannot be decrypted without it"
        raise StackdError("security.key.missing", message, hint=REPLACE_NODE_HINT) from exc
    except OSError as exc:
        raise StackdError("security.key.unreadable", f"cannot read key file {path}: {exc.strerror}") from exc
    with os.fdopen(descriptor, "rb") as file:
        _check_mode(path, os.fstat(file.fileno()))
        return parse(str(path), file.read(_MAX_BYTES))


def parse(name: str, content: bytes) -> KeyFileContents | bytes:
    """Parse the bytes of a key file. `name` identifies the file in error messages.

    Raises StackdError with security.key.damaged or .newer_version.
    """
    damaged = StackdError("security.key.damaged", f"{name} is not a valid stackd key file", hint=REPLACE_NODE_HINT)
    try:
        tag, version, third, fourth = content.decode().strip().split(":")
        if tag == _TAG and version.isdigit() and int(version) > _VERSION:
            message = f"{name} was written by a newer version of stackd"
            raise StackdError("security.key.newer_version", message, hint="upgrade stackd")
        if version == str(_FIRST_VERSION):
            return _parse_version_1(content, base64.b64decode(third, validate=True))
        contents: KeyFileContents = _decode_contents(base64.b64decode(fourth, validate=True))
    except (ValueError, msgspec.DecodeError) as exc:  # invalid UTF-8, field count, base64 or record
        raise damaged from exc
    if content.strip() != serialize(contents).strip() or not contents.logs:
        raise damaged
    return contents


def serialize(contents: KeyFileContents) -> bytes:
    """Encode `contents` in the key file format."""
    plain = encode(contents)
    return f"{_TAG}:{_VERSION}:{_checksum(plain)}:{base64.b64encode(plain).decode()}\n".encode()


def create(path: Path, contents: KeyFileContents) -> None:
    """Create a key file with mode 0600, atomically and durably.

    Raises StackdError("security.key.exists") or ("security.key.not_written").
    """
    _write_atomically(path, contents, replacing=False)


def replace(path: Path, contents: KeyFileContents) -> None:
    """Replace the key file atomically. Raises StackdError("security.key.not_written")."""
    _write_atomically(path, contents, replacing=True)


def _parse_version_1(content: bytes, key: bytes) -> bytes:
    text = base64.b64encode(key).decode()
    if len(key) != KEY_BYTES or content.strip() != f"{_TAG}:{_FIRST_VERSION}:{text}:{_checksum(key)}".encode():
        raise ValueError("invalid key length or checksum")
    return key


def _checksum(plain: bytes) -> str:
    """Return a checksum that detects a corrupt key file. It is a one-way hash, so it does not weaken the keys."""
    return hashlib.sha256(b"stackd/v1/key file" + plain).hexdigest()[:8]


def _check_mode(path: Path, status: os.stat_result) -> None:
    if not stat.S_ISREG(status.st_mode):
        raise StackdError("security.key.damaged", f"{path} is not a regular file")
    if status.st_mode & 0o077:
        raise StackdError(
            "security.key.wrong_mode",
            f"key file {path} is accessible to other users (mode {stat.S_IMODE(status.st_mode):04o})",
            hint=f"treat the key as compromised, or run: chmod 600 {path}",
        )


def _write_atomically(path: Path, contents: KeyFileContents, *, replacing: bool) -> None:
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(4)}.tmp")
    try:
        try:
            _write_durably(temporary, serialize(contents))
            if replacing:
                temporary.rename(path)
            else:
                os.link(temporary, path)  # unlike rename, link fails if a key file already exists
        finally:
            temporary.unlink(missing_ok=True)
        _sync_directory(path.parent)
    except FileExistsError as exc:
        raise StackdError("security.key.exists", f"cannot create key file {path}: it already exists") from exc
    except OSError as exc:
        raise StackdError("security.key.not_written", f"cannot write key file {path}: {exc.strerror}") from exc


def _write_durably(path: Path, content: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
