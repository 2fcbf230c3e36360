"""The file with the recovery key, for `stackd secret keygen --recovery` and `--age-key`."""

from __future__ import annotations

from pathlib import Path

import click

from stackd.api.control.cluster_file import SET_RECOVERY_KEY, RecoveryKeyRequest
from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.objects.arguments import read_file_or_stdin
from stackd.cli.commands.objects.environment_keys import public_keys
from stackd.cli.core.invocation import Daemon
from stackd.engine.state.model.cluster_file import RECOVERY
from stackd.security import age
from stackd.util.files import write_atomic


def read_recovery_key(path: str) -> str:
    """Return the private key in an `age-keygen` file. It must be the only one, so that no unrelated key is sent."""
    first, *others = age.parse_identities(read_file_or_stdin(path).decode(errors="replace"))
    if others:
        raise StackdError("security.age.key", f"{path} has several keys", hint="put the recovery key in a file of its own")
    return first


def set_up_recovery_key(daemon: Daemon, path: str, *, replaces: bool) -> None:
    """Store the recovery key, and say what to do with it."""
    store_recovery_key(daemon, path, replaces=replaces)
    click.echo(f"Keep {path} outside the cluster and outside git. Next, run `stackd cluster export DIR`.", err=True)


def store_recovery_key(daemon: Daemon, path: str, *, replaces: bool) -> None:
    """Give the cluster the key in `path`. If there is no such file, a new key is first stored there."""
    exists = path == "-" or Path(path).exists()
    identity = read_recovery_key(path) if exists else age.new_identity()
    recipient, present = age.recipient_of(identity), public_keys(daemon)[RECOVERY]
    if present and present[0].recipient != recipient and not replaces:
        hint = "add --new to replace it, and then run `stackd cluster export DIR --force`"
        raise Refused("cluster.setting", f"the cluster already has the recovery key {present[0].recipient}", hint=hint)
    if not exists:
        try:
            write_atomic(Path(path), f"# public key: {recipient}\n{identity}\n".encode(), mode=0o600, durable=True)
        except OSError as error:
            raise StackdError("cluster.file.unwritable", f"cannot write {path}: {error.strerror}") from error
    daemon.call(SET_RECOVERY_KEY, RecoveryKeyRequest(identity=identity))
