"""Reads the env files that `.stackd.yaml` lists under `variables`, in the same way for sources and for commands."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Mapping
from dataclasses import replace

from stackd.base.errors import Position, Problem, StackdError
from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX, is_encrypted_dotenv
from stackd.spec.files import Files
from stackd.spec.load_context import FileText, SharedFile

SharedFiles = Mapping[str, SharedFile]
"""The files of all folders in the selected environment, by path from the settings' directory."""


def read_shared_files(settings: SourceSettings, files: Files, root: str = "") -> SharedFiles:
    """Read each listed file once. `files` begins at the directory of the settings, which messages call `root`."""
    common = [path for rules in (settings.top, *settings.folders.values()) for path in rules.variables or ()]
    found = {}
    for path in dict.fromkeys((*common, *settings.environment_variables)):
        shown = posixpath.normpath(posixpath.join(root, path))
        place = settings.positions.get(f"variables.{path}") or Position(SETTINGS_FILE)
        place = replace(place, file=posixpath.normpath(posixpath.join(root, SETTINGS_FILE)))
        try:
            data = files.read(path)
            _check_encryption(data, shown, is_for_all=path in common and len(settings.environments) > 1)
        except StackdError as error:
            problem = Problem(error.code, f"variables: {error.message}", place, _hint(error, shown))
            found[path] = SharedFile(path, FileText(b"", shown), error=problem)
            continue
        found[path] = SharedFile(path, FileText(data, shown), is_for_environment=path not in common)
    return found


def _check_encryption(data: bytes, shown: str, *, is_for_all: bool) -> None:
    """Raise StackdError if a file isn't encrypted as its name says, or would give its secrets to several environments."""
    if is_encrypted(data) and is_for_all:
        message = f"{shown} is encrypted, and would give its secrets to every environment"
        raise StackdError("environment.variables", message, hint="list it under `environments.NAME.variables` instead")
    if shown.endswith(ENCRYPTED_SUFFIX) and not is_encrypted_dotenv(data):
        hint = "encrypt a plain env file with `stackd secret encrypt FILE --variables`"
        raise StackdError("spec.env_file.bad", f"{shown} isn't in the dotenv format of SOPS", hint=hint)


def _hint(error: StackdError, shown: str) -> str | None:
    if error.code != "spec.file.missing":
        return error.hint
    how = f" with `stackd secret edit {shlex.quote(shown)}`" if shown.endswith(ENCRYPTED_SUFFIX) else ""
    return f"create it{how}, and commit it; the paths under `variables` start at the directory of {SETTINGS_FILE}"
