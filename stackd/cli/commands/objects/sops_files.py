"""Encrypted files on the disk of whoever writes them: for whom they are encrypted, who opens them, and how they are edited.

What is decrypted lies in memory while an editor has it, and nowhere else.
"""

from __future__ import annotations

import os
import posixpath
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from types import FrameType

import click

from stackd.api.control.service import FILE_KEYS, OPEN_FILE_KEY, OpenFileKeyRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, StackdError
from stackd.cli.core.invocation import Invocation
from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from stackd.security.sops.metadata import UNENCRYPTED_SUFFIX, Rules
from stackd.security.sops.policy import FILE, Wanted, wanted
from stackd.spec.encrypted import is_encrypted

_IN_MEMORY = ("tmpfs", "ramfs")


def now(invocation: Invocation) -> str:
    """The time as encrypted files have it."""
    return datetime.fromtimestamp(invocation.now() // 10**9, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def asked_for(invocation: Invocation, path: Path) -> Wanted:
    """What the repository's `.sops.yaml` says of this file; without one, everything in it is for the cluster."""
    full = Path(os.path.abspath(path))
    for folder in full.parents:
        config = folder / FILE
        if config.is_file():
            found = wanted(config.read_bytes(), os.path.relpath(config), posixpath.join(*full.relative_to(folder).parts))
            if found is not None:
                return found
            break
    return Wanted((cluster_key(invocation),), Rules(unencrypted_suffix=UNENCRYPTED_SUFFIX), is_policy=False)


def encrypted(invocation: Invocation, content: bytes, path: Path, others: Sequence[str]) -> tuple[bytes, tuple[str, ...]]:
    """The content as a file for everybody who is to open it, and their keys. One that is encrypted already is opened, and
    encrypted for them; without a `.sops.yaml` whoever can open it now still can."""
    asked = asked_for(invocation, path)
    if not is_encrypted(content):
        recipients = tuple(dict.fromkeys((*asked.recipients, *others)))
        return encrypt(content, str(path), recipients, now(invocation), asked.rules), recipients
    file = EncryptedFile(content, str(path))
    present = () if asked.is_policy else file.about.recipients
    recipients = tuple(dict.fromkeys((*present, *asked.recipients, *others)))
    if set(recipients) == set(file.about.recipients):
        return content, recipients
    return file.for_others(data_key(invocation, file), recipients, now(invocation)), recipients


def cluster_key(invocation: Invocation) -> str:
    """The key that files are encrypted for. Raises Refused("secret.file.no_key") if the cluster has none."""
    with invocation.daemon() as daemon:
        keys = daemon.call(FILE_KEYS, Empty()).items
    if not keys:
        raise Refused("secret.file.no_key", "the cluster has no key for files yet", hint="`stackd secret keygen` makes one")
    return keys[0].recipient


def data_key(invocation: Invocation, file: EncryptedFile) -> bytes:
    """The file's key, opened with a key of one's own as SOPS finds it, or else by the cluster."""
    own = file.data_key(tuple(_own_identities(invocation.environment)))
    if own is not None:
        return own
    with invocation.daemon() as daemon:
        return daemon.call(OPEN_FILE_KEY, OpenFileKeyRequest(messages=file.about.messages)).key


def _own_identities(environment: Mapping[str, str]) -> Iterator[str]:
    """The private keys in $SOPS_AGE_KEY, $SOPS_AGE_KEY_FILE and `sops/age/keys.txt` among one's settings."""
    if key := environment.get("SOPS_AGE_KEY"):
        yield from age.identities_in(key)
    home = environment.get("XDG_CONFIG_HOME") or os.path.join(environment.get("HOME", ""), ".config")
    for path in (environment.get("SOPS_AGE_KEY_FILE"), os.path.join(home, "sops", "age", "keys.txt")):
        if path and os.path.isfile(path):
            yield from age.identities_in(Path(path).read_text(errors="replace"))


def edited(content: bytes, name: str, environment: Mapping[str, str]) -> bytes:
    """`content` as it is after somebody had it in an editor. Raises StackdError("cli.editor.failed")."""
    editor = environment.get("SOPS_EDITOR") or environment.get("VISUAL") or environment.get("EDITOR") or _any_editor()
    with _private_folder(environment) as folder:
        path = folder / name
        path.touch(mode=0o600)
        path.write_bytes(content)
        try:
            code = subprocess.run([*shlex.split(editor), str(path)], check=False).returncode
        except (OSError, ValueError) as error:
            hint = "name another one in $EDITOR"
            raise StackdError("cli.editor.failed", f'the editor "{editor}" can\'t be started: {error}', hint=hint) from error
        if code != 0:
            raise StackdError("cli.editor.failed", f'the editor "{editor}" ended with {code}', hint="nothing was changed")
        return path.read_bytes()


def _any_editor() -> str:
    return next((one for one in ("sensible-editor", "editor", "nano", "vim") if shutil.which(one)), "vi")


@contextmanager
def _private_folder(environment: Mapping[str, str]) -> Iterator[Path]:
    """A folder that only this user can open, in memory if the machine has such a place; gone afterwards."""
    places = [place for place in (environment.get("XDG_RUNTIME_DIR"), "/dev/shm") if place and _is_in_memory(place)]
    if not places:
        click.echo("This machine has no place in memory for files: the text lies on its disk while you edit it.", err=True)
    folder = Path(tempfile.mkdtemp(prefix="stackd-secret-", dir=places[0] if places else None))
    before = {number: signal.signal(number, _end) for number in (signal.SIGTERM, signal.SIGHUP)}
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        for number, handler in before.items():
            signal.signal(number, handler)


def _end(number: int, _frame: FrameType | None) -> None:
    """End in order, so that nothing is left behind."""
    raise SystemExit(128 + number)


def _is_in_memory(place: str) -> bool:
    if not os.access(place, os.W_OK | os.X_OK):
        return False
    mounts: dict[str, str] = {}
    with suppress(OSError), open("/proc/self/mounts", errors="replace") as lines:
        mounts = {fields[1]: fields[2] for fields in (line.split() for line in lines)}
    real = os.path.realpath(place)
    mounted = max((point for point in mounts if os.path.commonpath((point, real)) == point), key=len, default="")
    return mounts.get(mounted) in _IN_MEMORY


def replace_file(path: Path, content: bytes) -> None:
    """Write the file as a whole or not at all, with the rights that it has. A link keeps leading to it."""
    real = Path(os.path.realpath(path))
    mode = real.stat().st_mode & 0o7777 if real.exists() else 0o644
    descriptor, fresh = tempfile.mkstemp(prefix=f".{real.name}.", dir=real.parent)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
        os.chmod(fresh, mode)
        os.replace(fresh, real)
    except BaseException:
        with suppress(OSError):
            os.unlink(fresh)
        raise
