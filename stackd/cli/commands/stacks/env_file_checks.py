"""Finds the variables that a deployment from git would lack, and the passwords that git would show.

Each hint names the file of the environment that was read. A common `.env.enc` would give the laptop's values to all of them.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import replace

from stackd.base.errors import Position, Problem, StackdError
from stackd.cli.checkout import ignored_files, ignored_variables
from stackd.cli.checkout_reading import CheckoutReading
from stackd.gitops.onboarding.stack_needs import lost_variables
from stackd.security.sops.file import is_variable_file
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.passwords import passwords_in
from stackd.spec.env.variables import UNAVAILABLE
from stackd.spec.load import LoadedStack
from stackd.spec.load_context import COMPOSE_DIALECT, FileText


def env_file_problems(reading: CheckoutReading) -> list[Problem]:
    ignored = ignored_variables(reading.folder, reading.tree, reading.found.files)
    problems: list[Problem] = []
    for stack in reading.found.stacks:
        problems += _unset_variables(reading, stack, ignored.get(os.path.dirname(stack.file), {}))
        problems += _ignored_files(reading, stack)
        problems += _plain_passwords(reading, stack)
    for path in dict.fromkeys(file.path for stack in reading.found.stacks for file in stack.shared_files):
        problems += _shared_passwords(reading, path)
    return list(dict.fromkeys(problems))  # stacks may share a file


def with_ignored_copy(reading: CheckoutReading, error: Problem) -> Problem:
    """Say how to commit the encrypted copy of a missing file, if the checkout has one that git ignores."""
    if error.code != "spec.file.missing" or error.position is None:
        return error
    copy = os.path.normpath(os.path.join(os.path.dirname(error.position.file), error.subject + ENCRYPTED_SUFFIX))
    if not ignored_files(reading.folder, reading.tree, [copy]):
        return error
    return replace(error, hint=f"git ignores {copy}; run `{_add_command(reading, copy)}`")


def _unset_variables(reading: CheckoutReading, stack: LoadedStack, ignored: Mapping[str, str]) -> Iterator[Problem]:
    """Yield a problem for each variable that the stack's encrypted files lack, or that only the `ignored` `.env` sets."""
    own = reading.environment.variables_file
    empty = {warning.subject: warning for warning in stack.warnings if warning.code == "spec.variable.unset"}
    lost = lost_variables(stack.unset_variables, ignored)
    if stack.spec.variable_files:
        lost -= empty.keys()
        path = _encrypted_version(reading, stack, own)
        for name, warning in empty.items():
            message = f"${{{name}}} would be empty, because {path} doesn't set it"
            hint = f"add it with `{_edit_command(reading, path)}`, as `{name}=` if it is meant to be empty"
            yield replace(warning, code=UNAVAILABLE, message=message, hint=hint, severity="error")
    emptied = {hazard.subject for hazard in stack.hazards}
    has_own_values = own != dotenv.VARIABLES_FILE and _has_version(reading, stack, own)
    for name in sorted(lost):
        may_be_meant = has_own_values and name not in empty  # a laptop's DEBUG is often left to its default
        yield Problem(
            UNAVAILABLE,
            f"${{{name}}} would be empty or its default, because git ignores the .env that sets it",
            Position(stack.file),
            f"run `{_encrypt_command(reading, stack, dotenv.VARIABLES_FILE, own)}`, and commit the result",
            severity="error" if name in emptied or (stack.dialect == COMPOSE_DIALECT and not may_be_meant) else "warning",
            subject=name,
        )


def _ignored_files(reading: CheckoutReading, stack: LoadedStack) -> Iterator[Problem]:
    """Yield a warning for each file that the stack would read if git had it, and for which nothing stands in."""
    copies = {file.path for other in reading.found.stacks for file in other.spec.variable_files}
    copies |= {secret.encrypted for other in reading.found.stacks for secret in other.spec.secrets}
    for written in sorted(stack.side_files):
        path = _from_root(stack, written)
        own = stack.own_env_files.get(os.path.normpath(written))
        if path + ENCRYPTED_SUFFIX in copies or (own and _has_version(reading, stack, own)):
            continue
        if ignored_files(reading.folder, reading.tree, [path]):
            message = f"{path} is ignored by git, so the stack is deployed without its values"
            hint = "run `stackd import repo` on the checkout to see how to provide the values that git doesn't have"
            if path.endswith(ENCRYPTED_SUFFIX):
                hint = f"run `{_add_command(reading, path)}`"
            elif written in stack.own_env_files.values():
                hint = f"run `{_encrypt_command(reading, stack, written, written)}`, and commit the result"
            elif own:
                hint = f"set those that it needs with `{_encrypt_command(reading, stack, written, own)}`"
            yield Problem("spec.file.missing", message, Position(path), hint, severity="warning")


def _plain_passwords(reading: CheckoutReading, stack: LoadedStack) -> Iterator[Problem]:
    """Yield a warning for each of the stack's env files that would be committed with a readable password."""
    for written in sorted(stack.env_files):
        path = _from_root(stack, written)
        if message := _describe_passwords(reading, path):
            command = _encrypt_command(reading, stack, written, stack.own_env_files.get(os.path.normpath(written), written))
            remedy = f"take the file out of git, run `{command}`"
            if path.endswith(ENCRYPTED_SUFFIX):
                remedy = "encrypt its values into a new file that doesn't leave these names plain"
            hint = f"{remedy}, and change any password that was pushed"
            yield Problem("spec.env_file.secret", message, Position(path), hint, severity="warning")


def _shared_passwords(reading: CheckoutReading, path: str) -> Iterator[Problem]:
    if message := _describe_passwords(reading, path):
        hint = "move such values to an encrypted file under `variables`, and change any password that was pushed"
        yield Problem("spec.env_file.secret", message, Position(path), hint, severity="warning")


def _describe_passwords(reading: CheckoutReading, path: str) -> str:
    """Name the variables of an env file that seem to be readable passwords, or return ""."""
    lines = (_read(reading, path) or b"").split(b"\n")
    plain = b"\n".join(line for line in lines if not is_encrypted(line) and not line.startswith(b"sops_"))
    values = dotenv.parse(FileText(plain, path), {}, Problems(), as_compose=True)
    names = [name for name, value in values.items() if passwords_in(name, value) and not value.startswith(("/", "{{"))]
    if not names:
        return ""
    return f"{path} is not ignored by git, and has what looks like a plain password in {', '.join(names)}"


def _encrypt_command(reading: CheckoutReading, stack: LoadedStack, plain: str, own: str) -> str:
    """Return the command that gives the environment the variables of the env file `plain`, whose own version is `own`.

    It replaces no value, and doesn't copy those of a laptop to an environment.
    """
    target = _encrypted_version(reading, stack, own)
    if own != plain or (reading.folder / target).exists():
        return _edit_command(reading, target)
    command = [
        "stackd",
        "secret",
        "encrypt",
        str(reading.folder / _from_root(stack, plain)),
        "--to",
        str(reading.folder / target),
    ]
    if not is_variable_file(target):
        command.append("--variables")
    return shlex.join(command)


def _add_command(reading: CheckoutReading, path: str) -> str:
    return shlex.join(("git", "-C", str(reading.folder), "add", "--force", path))


def _edit_command(reading: CheckoutReading, path: str) -> str:
    return shlex.join(("stackd", "secret", "edit", str(reading.folder / path)))


def _encrypted_version(reading: CheckoutReading, stack: LoadedStack, env_file: str) -> str:
    """Return the path of an env file that is encrypted in place, and otherwise that of its encrypted copy."""
    path = _from_root(stack, env_file)
    if is_encrypted(_read(reading, path) or b"") and _read(reading, path + ENCRYPTED_SUFFIX) is None:
        return path
    return path + ENCRYPTED_SUFFIX


def _has_version(reading: CheckoutReading, stack: LoadedStack, env_file: str) -> bool:
    """Return True if git has an env file, plain or encrypted."""
    path = _from_root(stack, env_file)
    return any(_read(reading, version) is not None for version in (path, path + ENCRYPTED_SUFFIX))


def _read(reading: CheckoutReading, path: str) -> bytes | None:
    try:
        return reading.tree.files("").read(path)
    except StackdError:
        return None


def _from_root(stack: LoadedStack, path: str) -> str:
    return os.path.normpath(os.path.join(os.path.dirname(stack.file), path))
