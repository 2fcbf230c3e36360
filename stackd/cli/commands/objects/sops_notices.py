"""Notices of `stackd secret encrypt` and `edit`: the values that a file would lose, and those that are exposed or would miss
the commit. No message includes a value.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import click

from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.objects.sops_files import data_key
from stackd.cli.core.confirm import will_ask
from stackd.cli.core.invocation import Invocation
from stackd.cli.enclosing_source import encrypted_variables_file
from stackd.cli.local_repository import git_lines, repository_root
from stackd.security.sops.env_warnings import rewriting_warnings
from stackd.security.sops.file import EncryptedFile
from stackd.security.sops.single_lines import names_with_several_lines
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX, is_encrypted_dotenv
from stackd.spec.yaml.decoding import decoded
from stackd.util.input_files import read_path


def confirm_replacement(invocation: Invocation, target: Path, content: bytes, encrypted: bytes, *, yes: bool) -> None:
    """Name the values of `target` that would go or change if it became `encrypted`, which was made from `content`.

    Ask on a terminal if any would go. Raises Refused("cli.declined").
    """
    if not target.is_file() or not (present := read_path(target)).strip():
        return
    new = EncryptedFile(encrypted, str(target))
    try:
        before = _known_values(invocation, present, new)
    except StackdError as error:
        _say(f"warning: this replaces {target}, whose values cannot be compared ({error.code})")
        return
    after = _known_values(invocation, content, new)
    common = before.keys() & after.keys()
    unknown = {name for name in common if before[name] is None or after[name] is None}
    if changed := {name for name in common - unknown if before[name] != after[name]}:
        _say(f"{target}: this changes {_listed(changed)}")
    if unknown:
        _say(f"{target}: this may change {_listed(unknown)}, which you cannot decrypt")
    if removed := before.keys() - after.keys():
        _say(f"warning: {target}: this removes {_listed(removed)}")
        if is_encrypted(present):
            _say(f"  hint: to change single values, use `stackd secret edit {shlex.quote(str(target))}`")
        if will_ask(invocation, yes=yes) and not click.confirm("Replace the file?", err=True):
            raise Refused("cli.declined", "nothing was changed")


def _known_values(invocation: Invocation, data: bytes, new: EncryptedFile) -> Mapping[str, object]:
    """Return the values of a plain or encrypted version of the file `new`, with None for those that the caller can't read."""
    if not is_encrypted(data):
        return new.entries_of(data)
    file = EncryptedFile(data, new.name)
    try:
        content = file.open(data_key(invocation, file)).content
    except StackdError:
        return file.entries()
    return new.entries_of(content) if file.is_binary else file.entries_of(content)


def require_encrypted(path: Path, content: bytes) -> None:
    """Raise Refused("secret.file.plain") if the file to edit has never been encrypted."""
    if is_encrypted(content) or b"sops" in content:  # a file whose values are all plain has only its metadata
        return
    copy = path.with_name(path.name + ENCRYPTED_SUFFIX)
    own = path.parent / encrypted_variables_file(path.parent)
    hint = f"run `{shlex.join(('stackd', 'secret', 'encrypt', str(path), '--to', str(copy)))}` first"
    if existing := next(filter(Path.is_file, (own, copy) if path.name == VARIABLES_FILE else (copy,)), None):
        hint = f"run `{shlex.join(('stackd', 'secret', 'edit', str(existing)))}` for the values that are deployed"
    raise Refused("secret.file.plain", f"cannot edit {path}: it is a plain file, not an encrypted one", hint=hint)


def changed_entries(file: EncryptedFile, before: bytes, after: bytes) -> set[str]:
    """Return the entries that two plain versions of a file both have, with different values. "" stands for the whole file."""
    old = file.entries_of(before)
    new = file.entries_of(after)
    return {"", *(name for name in old.keys() & new.keys() if old[name] != new[name])}


def print_notices(target: Path, content: bytes, encrypted: bytes) -> None:
    """Print what the user must know about `target`, which now holds `content` in the form `encrypted`."""
    if readable := EncryptedFile(encrypted, str(target)).readable_names():
        _say(f"{target}: not encrypted, and readable by anyone with the file: {_listed(readable)}")
    if is_encrypted_dotenv(encrypted) and not is_encrypted(content):
        _say(*_env_file_notices(target, decoded(content, str(target))))
    if _git(target, "check-ignore"):
        _say(f"warning: git ignores {target}, so a deployment from git would lack its values")
        _say(f"  hint: run `{_git_command(target, 'add', '--force')}`")


def _env_file_notices(target: Path, text: str) -> Iterator[str]:
    for warning in rewriting_warnings(text, str(target)):
        yield f"warning: {target}: {warning}"
    if not target.name.endswith(".env"):
        yield "To open it with sops, add `--input-type dotenv --output-type dotenv`."
    if names := names_with_several_lines(text):
        yield f"sops writes \\n for the line breaks in {_listed(names)}."


def warn_of_plain_file(source: Path, *, in_place: bool) -> None:
    """Warn if git has the plain file that was just encrypted, or would add it."""
    real = source.resolve()
    if not real.is_file() or repository_root(real.parent) is None:
        return
    if in_place:
        staged = "".join(git_lines(real.parent, "cat-file", "blob", f":./{real.name}"))
        if staged and not is_encrypted(staged.encode()):
            _say(f"warning: git tracks {source}, and still has its plain version")
            _say(f"  hint: run `{_git_command(source, 'add', '--force')}`, and change any password that was committed")
    elif _git(source, "--literal-pathspecs", "ls-files"):
        _say(f"warning: git tracks the plain file {source}, so `git commit -a` or `git add .` would publish its values")
        _say(f"  hint: run `{_git_command(source, 'rm', '--cached')}`, and add the file to .gitignore")
    elif _git(source, "--literal-pathspecs", "ls-files", "--others", "--exclude-standard"):
        _say(f"warning: `git add .` would add the plain file {source}")
        _say("  hint: add it to .gitignore")


def _git(path: Path, *arguments: str) -> list[str]:
    """Run a git command for one file, in that file's repository."""
    real = path.resolve()
    return git_lines(real.parent, *arguments, "--", f"./{real.name}")


def _git_command(path: Path, *arguments: str) -> str:
    """Return a git command for one file that works in the user's directory."""
    real = path.resolve()
    if repository_root(real.parent) == repository_root(Path.cwd()):
        return shlex.join(("git", *arguments, os.path.relpath(real)))
    return shlex.join(("git", "-C", str(real.parent), *arguments, real.name))


def _listed(names: Iterable[str]) -> str:
    return ", ".join(name or "the whole content" for name in sorted(names))


def _say(*lines: str) -> None:
    for line in lines:
        click.echo(line, err=True)
