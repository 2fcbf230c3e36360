"""Finds the caller's own values for the secrets of `apply --build` and `sync --build`. The cluster hands out none."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping

from stackd.base.errors import StackdError
from stackd.spec.builds.recipe import BuildSecret, SecretValues
from stackd.spec.builds.secrets import MISSING
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.files import Files
from stackd.spec.load_context import FileText
from stackd.spec.stack.digest import blob_digest


def as_secret_values(owner: str, values: Mapping[str, bytes]) -> SecretValues | None:
    """Return the values by ID as a build takes them. Only builds with the same `owner` share Docker's cache."""
    if not values:
        return None
    return SecretValues(scope=blob_digest(owner.encode()), values=tuple(values.items()))


def own_value(subject: str, secret: BuildSecret, environment: Mapping[str, str], files: Files) -> bytes:
    """Return a secret of the build `subject` from a variable, or from the plain file beside the encrypted one.

    Raises StackdError.
    """
    path = secret.file.removesuffix(ENCRYPTED_SUFFIX)
    variable = secret.variable or re.sub(r"\W", "_", secret.key).upper()
    if secret.variable:
        value = _variable(variable, environment, files, (path, posixpath.join(posixpath.dirname(path), dotenv.VARIABLES_FILE)))
    else:
        value = _read_plain(files, path) or _variable(variable, environment, files, ())
    if value is None:
        message = f'cannot build {subject}: a build on this machine needs your own value for the secret "{secret.key}"'
        raise StackdError(MISSING, message, hint=f"set the variable {variable}, and run the command again")
    return value


def _variable(name: str, environment: Mapping[str, str], files: Files, paths: tuple[str, ...]) -> bytes | None:
    if name in environment:
        return os.fsencode(environment[name])
    for path in paths:
        problems = Problems()
        values = dotenv.parse(FileText(_read_plain(files, path), path), environment, problems, as_compose=True)
        problems.raise_errors()
        if name in values:
            return os.fsencode(values[name])
    return None


def _read_plain(files: Files, path: str) -> bytes:
    """Return a file's content, or nothing if it is encrypted or can't be read."""
    try:
        data = files.read(path)
    except StackdError:
        return b""
    return b"" if is_encrypted(data) else data
