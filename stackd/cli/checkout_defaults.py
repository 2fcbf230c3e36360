"""Chooses the folder or file that a command means in a checkout, if the user names none."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

import click

from stackd.api.views import SourceView
from stackd.cli.checkout_sources import current_checkout, folder_of, sources_here
from stackd.cli.enclosing_source import enclosing_source, encrypted_variables_file
from stackd.cli.local_repository import git_lines
from stackd.gitops.settings.file import SETTINGS_FILE

_STACK_FILES = ("compose*.y*ml", "docker-compose*.y*ml", "stack.y*ml")
_VARIABLE_FILES = (":(glob)**/.env*.enc", ":(glob)**/*.env.enc")


def deployed_folder(top: Path, sources: Iterable[SourceView] = ()) -> str:
    """Return the path to the folder of the checkout `top` that is deployed. Raises UsageError if sources deploy several."""
    folders = sorted({os.path.relpath(folder_of(top, source)) for source in sources_here(sources)})
    if len(folders) > 1:
        raise click.UsageError(f"several folders of this checkout are deployed; name one of {', '.join(folders)}")
    if folders:
        return folders[0]
    here = Path.cwd()
    root, _ = enclosing_source(here)
    if (root / SETTINGS_FILE).is_file():
        return os.path.relpath(root)
    if any(any(here.glob(pattern)) for pattern in _STACK_FILES):
        return "."
    return os.path.relpath(top)


def variables_file(environment: str) -> Path:
    """Return the checkout's encrypted file of variables, which may be new. Raises UsageError unless exactly one fits."""
    top = current_checkout()
    if top is None:
        raise click.UsageError("name the file to edit; only in a git checkout can it be left out")
    here = Path.cwd()
    listed = git_lines(top, "-c", "core.quotePath=off", "ls-files", "-co", "--exclude-standard", "--", *_VARIABLE_FILES)
    files = [top / path for path in sorted(set(listed)) if (top / path).is_file()]
    if environment:
        named = re.compile(rf"(?<![a-z0-9]){re.escape(environment)}(?![a-z0-9])")
        files = [file for file in files if named.search(str(file.relative_to(top)))]
    files = [file for file in files if file.is_relative_to(here)] or files
    if len(files) > 1:
        raise click.UsageError(f"name the file to edit: one of {', '.join(os.path.relpath(file) for file in files)}")
    if files:
        return Path(os.path.relpath(files[0]))
    folder = Path(deployed_folder(top))
    new = folder / encrypted_variables_file(folder)
    if environment:
        return new.with_name(f".env.{environment}.enc")
    if len(enclosing_source(here)[1].environments) > 1:
        raise click.UsageError(f"name the file to create, such as {new}: this checkout has several environments")
    return new
