"""Local handling of SOPS files: choosing recipients, finding decryption keys and running an editor.

Decrypted content is written only to an in-memory file system, and only while the editor runs.
"""

from __future__ import annotations

import os
import posixpath
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from types import FrameType

import click

from stackd.api.control.file_keys import OPEN_FILE_KEY, OpenFileKeyRequest
from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.objects.environment_keys import current_key, public_keys
from stackd.cli.core.invocation import Invocation
from stackd.engine.state.model.cluster_file import RECOVERY
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.security import age
from stackd.security.sops.env_warnings import compose_warnings, literal_warnings
from stackd.security.sops.file import EncryptedFile, encrypt, is_variable_file
from stackd.security.sops.metadata import UNENCRYPTED_SUFFIX, EncryptionRules
from stackd.security.sops.plain_names import plain_names, rules_with_plain
from stackd.security.sops.policy import FILE, CreationRule, find_creation_rule
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import is_encrypted_dotenv, is_made_for_variables, names_in
from stackd.spec.nodes import nearest
from stackd.util.files import write_atomic
from stackd.util.input_files import read_path

_IN_MEMORY = ("tmpfs", "ramfs")
_USUAL_RULES = EncryptionRules(unencrypted_suffix=UNENCRYPTED_SUFFIX)
_COMPOSE_SETTING = re.compile(rb"""^[^#\n]*\b(?:dialect|env_file): *["']?compose\b(?!\.)""", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class EncryptOptions:
    """The options of `stackd secret encrypt`. `others` are further age public keys, and `plain` the variables that stay
    readable. `as_variables` makes it an env file, whatever its name.
    """

    others: Sequence[str] = ()
    environment: str = ""
    plain: Sequence[str] = ()
    as_variables: bool = False


def sops_timestamp(invocation: Invocation) -> str:
    """Return the current time in the timestamp format of SOPS files."""
    return datetime.fromtimestamp(invocation.now() // 10**9, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def encryption_policy(invocation: Invocation, path: Path, environment: str = "", existing: Sequence[str] = ()) -> CreationRule:
    """Return the age public keys to encrypt the file `path` for, and the rules for which of its values to encrypt.

    The nearest `.sops.yaml` decides. Without a rule there, a file keeps its `existing` recipients and gets their newest keys,
    or else the cluster's. `environment` replaces all keys that the cluster holds with its own. The recovery key is added.
    """
    rule = _creation_rule(path)
    if rule is not None and not environment:
        return rule
    with invocation.daemon() as daemon:
        held = public_keys(daemon)
    owners = {key.recipient: name for name, found in held.items() for key in found}
    names = [environment] if environment else [owners[one] for one in existing if one in owners] or [""]
    current = [current_key(held.get(name, ()), name) for name in names]
    if rule is not None and {owners[one] for one in rule.recipients if one in owners} - ({RECOVERY} - {environment}) != {
        environment
    }:
        message = f"cannot encrypt {path} only for {environment}: its rule in {FILE} names other keys"
        raise Refused("secret.file.no_key", message, hint=f"add a rule for the file with the key {current[0]}")
    recovery = (key.recipient for key in held[RECOVERY][:1])
    kept = (one for one in existing if not (environment and one in owners))
    return rule or CreationRule(tuple(dict.fromkeys((*kept, *current, *recovery))), _USUAL_RULES)


def _creation_rule(path: Path) -> CreationRule | None:
    full = Path(os.path.abspath(path))
    for folder in full.parents:
        config = folder / FILE
        if config.is_file():
            return find_creation_rule(
                read_path(config), os.path.relpath(config), posixpath.join(*full.relative_to(folder).parts)
            )
    return None


def encrypt_for_recipients(
    invocation: Invocation, content: bytes, path: Path, options: EncryptOptions
) -> tuple[bytes, tuple[str, ...]]:
    """Encrypt `content` in SOPS format, and return the result and its recipients (age public keys): those configured for
    `path`, plus those of `options`.

    Content that is already encrypted is re-encrypted if the recipients or the plain names have changed. A file of
    variables that is replaced keeps both.
    """
    file = EncryptedFile(content, str(path)) if is_encrypted(content) else None
    if file is not None and options.as_variables and not is_encrypted_dotenv(content):
        message = f"cannot encrypt {path} as an env file: it is already encrypted in another format"
        hint = "copy its values from `stackd secret edit` into a plain file, and encrypt that"
        raise StackdError("secret.file.encrypted", message, hint=hint)
    replaced = _replaced_variables(path)
    as_variables = options.as_variables or replaced is not None
    earlier = file or replaced
    policy = encryption_policy(invocation, path, options.environment, earlier.metadata.recipients if earlier else ())
    recipients = tuple(dict.fromkeys((*policy.recipients, *options.others)))
    rules = earlier.metadata.rules if earlier else rules_for_new_file(path, policy, as_variables=as_variables)
    if options.plain:
        rules = _with_plain(rules, options.plain, path)
    if file is None:
        data = encrypt(content, str(path), recipients, sops_timestamp(invocation), rules, as_variables=as_variables)
    elif set(recipients) == set(file.metadata.recipients) and rules == file.metadata.rules:
        data = content
    else:
        data = file.reencrypt_for(data_key(invocation, file), recipients, sops_timestamp(invocation), rules)
    _check_plain(options.plain, data, path)
    return data, recipients


def rules_for_new_file(path: Path, policy: CreationRule, *, as_variables: bool = False) -> EncryptionRules:
    """Choose which values of a new file are encrypted: all variables, unless `.sops.yaml` has a rule of its own."""
    if (as_variables or is_variable_file(str(path))) and policy.rules == _USUAL_RULES:
        return rules_with_plain(())
    return policy.rules


def _replaced_variables(path: Path) -> EncryptedFile | None:
    if not path.is_file():
        return None
    data = read_path(path)
    return EncryptedFile(data, str(path)) if is_made_for_variables(data) else None


def _with_plain(rules: EncryptionRules, plain: Sequence[str], path: Path) -> EncryptionRules:
    for name in plain:
        if not (name.isascii() and name.isidentifier()):
            raise click.BadParameter(f"{name!r} is not the name of a variable", param_hint="--plain")
    known = plain_names(rules)
    if known is None and rules != _USUAL_RULES:
        message = f"cannot keep {plain[0]} plain: a SOPS rule of your own selects the encrypted values of {path}"
        raise StackdError(
            "secret.file.unsupported", message, hint=f"change the rule in {FILE}, and encrypt the plain file again"
        )
    return rules_with_plain({*(known or ()), *plain})


def _check_plain(plain: Sequence[str], data: bytes, path: Path) -> None:
    names = names_in(data) if is_encrypted_dotenv(data) else set()
    for name in plain:
        if name not in names:
            near = nearest(name, names)
            hint = (
                f'did you mean "{near}"?' if near else "--plain takes the names in an env file; if this is one, add --variables"
            )
            raise StackdError("secret.file.value", f"cannot keep {name} plain: {path} would have no such variable", hint=hint)


def print_env_warnings(plaintext: bytes, path: Path) -> None:
    """Print the likely mistakes in an env file that has just been encrypted. Do nothing for other formats."""
    if is_encrypted(plaintext) or not is_encrypted_dotenv(read_path(path)):
        return
    if is_variable_file(str(path)) or _is_in_compose_project(path):
        warnings = compose_warnings(plaintext, str(path))
    else:
        warnings = literal_warnings(plaintext, str(path))
    for warning in warnings:
        click.echo(f"{warning.position}: warning[{warning.code}]: {warning.message}", err=True)
        if warning.hint:
            click.echo(f"  hint: {warning.hint} (`stackd secret edit {shlex.quote(str(path))}`)", err=True)


def _is_in_compose_project(path: Path) -> bool:
    """Guess from the files around it that an env file has Compose's syntax. If it hasn't, `plan` and `apply` still warn."""
    full = Path(os.path.abspath(path))
    for other in (*full.parent.glob("*.y*ml"), *(folder / SETTINGS_FILE for folder in full.parents)):
        with suppress(StackdError, OSError):
            if other.is_file() and _COMPOSE_SETTING.search(read_path(other)):
                return True
    return False


def data_key(invocation: Invocation, file: EncryptedFile) -> bytes:
    """Decrypt a SOPS file's data key with one of the user's own age keys, or else ask the cluster to decrypt it."""
    own = file.data_key(tuple(_own_identities(invocation.environment)))
    if own is not None:
        return own
    with invocation.daemon() as daemon:
        try:
            return daemon.call(OPEN_FILE_KEY, OpenFileKeyRequest(messages=file.metadata.encrypted_keys)).key
        except StackdError as error:
            if error.code == "api.access.denied":
                error.message = f"cannot open {file.name}: you have no age key for it, and {error.message}"
                error.hint = (
                    "keep a key from `age-keygen` in ~/.config/sops/age/keys.txt, and ask an admin to add its public key: "
                    f"`stackd secret encrypt {shlex.quote(file.name)} --for KEY`"
                )
            raise


def _own_identities(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield the age private keys from $SOPS_AGE_KEY, $SOPS_AGE_KEY_FILE and `sops/age/keys.txt` in the user's config
    directory.
    """
    if key := environment.get("SOPS_AGE_KEY"):
        yield from age.parse_identities(key)
    home = environment.get("XDG_CONFIG_HOME") or os.path.join(environment.get("HOME", ""), ".config")
    for path in (environment.get("SOPS_AGE_KEY_FILE"), os.path.join(home, "sops", "age", "keys.txt")):
        if path and os.path.isfile(path):
            yield from age.parse_identities(read_path(path).decode(errors="replace"))


def run_editor(content: bytes, name: str, environment: Mapping[str, str]) -> bytes:
    """Open `content` in the user's editor and return the result. Raises StackdError("cli.editor.failed")."""
    editor = environment.get("SOPS_EDITOR") or environment.get("VISUAL") or environment.get("EDITOR") or _default_editor()
    with _private_directory(environment) as folder:
        path = folder / name
        path.touch(mode=0o600)
        path.write_bytes(content)
        try:
            code = subprocess.run([*shlex.split(editor), str(path)], check=False).returncode
        except (OSError, ValueError) as error:
            hint = "set $EDITOR to another editor"
            raise StackdError("cli.editor.failed", f'cannot start editor "{editor}": {error}', hint=hint) from error
        if code != 0:
            raise StackdError("cli.editor.failed", f'editor "{editor}" exited with code {code}', hint="nothing was changed")
        return path.read_bytes()


def _default_editor() -> str:
    return next((one for one in ("sensible-editor", "editor", "nano", "vim") if shutil.which(one)), "vi")


@contextmanager
def _private_directory(environment: Mapping[str, str]) -> Iterator[Path]:
    """Yield a temporary directory that only this user can access, on an in-memory file system if there is one."""
    directories = [
        directory for directory in (environment.get("XDG_RUNTIME_DIR"), "/dev/shm") if directory and _is_in_memory(directory)
    ]
    if not directories:
        click.echo("No in-memory file system found: the plaintext is stored on disk while you edit it.", err=True)
    folder = Path(tempfile.mkdtemp(prefix="stackd-secret-", dir=directories[0] if directories else None))
    numbers = [one for one in signal.Signals if one.name in ("SIGTERM", "SIGHUP")]  # Windows has no SIGHUP
    before = {number: signal.signal(number, _exit_on_signal) for number in numbers}
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        for number, handler in before.items():
            signal.signal(number, handler)


def _exit_on_signal(number: int, _frame: FrameType | None) -> None:
    """Turn a signal into SystemExit, so that the temporary decrypted copy of the secret file is removed."""
    raise SystemExit(128 + number)


def _is_in_memory(directory: str) -> bool:
    if not os.access(directory, os.W_OK | os.X_OK):
        return False
    mounts: dict[str, str] = {}
    with suppress(OSError), open("/proc/self/mounts", errors="replace") as lines:
        mounts = {fields[1]: fields[2] for fields in (line.split() for line in lines)}
    real = os.path.realpath(directory)
    mounted = max((point for point in mounts if os.path.commonpath((point, real)) == point), key=len, default="")
    return mounts.get(mounted) in _IN_MEMORY


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file atomically, keeping its permissions. If `path` is a symlink, replace its target."""
    real = Path(os.path.realpath(path))
    mode = real.stat().st_mode & 0o7777 if real.exists() else 0o644
    # The default temporary name, NAME.new, could be one of the user's own files.
    write_atomic(real, content, mode=mode, temporary=real.with_name(f".{real.name}.{os.getpid()}.new"))
    real.chmod(mode)  # restore any bits that the umask removed
