"""Seals and opens the credentials of backup targets."""

from __future__ import annotations

import re
from collections.abc import Callable

from stackd.backup.repository import Repository, check_repository
from stackd.base.errors import Refused
from stackd.base.ids import BlobDigest
from stackd.base.records import decoder, encode
from stackd.base.time import Instant
from stackd.engine.state.values import BackupTarget
from stackd.manager.core.interfaces import SecretSealer

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_read_repository = decoder(Repository)


def seal_target(name: str, repository: Repository, sealer: SecretSealer, now: Instant) -> BackupTarget:
    """Check a target without contacting it, and return its record. Raises StackdError with backup.target.*."""
    if not _NAME.fullmatch(name):
        raise Refused("backup.target.name", f'invalid backup target name "{name}"', hint="use letters, digits, - _ and .")
    check_repository(repository)
    sealed = sealer.seal_blob(encode(repository), sealing_label(name))
    return BackupTarget(name=name, location=repository.location, sealed=sealed, created_at=now, parts=repository.parts)


def unseal_target(target: BackupTarget, open_blob: Callable[[bytes, BlobDigest], bytes]) -> Repository:
    """Decrypt a target's repository settings. Raises StackdError("security.seal.broken")."""
    opened: Repository = _read_repository.decode(open_blob(target.sealed, sealing_label(target.name)))
    return opened


def sealing_label(target: str) -> BlobDigest:
    """Return the label that a backup target's encryption is bound to, so that it cannot be decrypted as another target or as a
    stack secret.
    """
    return BlobDigest(f"backup target {target}")
