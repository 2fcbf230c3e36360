"""Finds a Compose project's original file, and reuses it as the stack file if it still works from another directory."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from stackd.base.errors import SpecErrors, StackdError
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.load import load_document, load_stack
from stackd.spec.load_context import COMPOSE_FORMAT, LoadContext
from stackd.spec.resolve.built_images import NEEDS_BUILD
from stackd.spec.yaml.decoding import decoded
from stackd.takeover.compose_file import RelocationError, relocate_compose_file
from stackd.takeover.container_types import FILES, FOLDER, Engine
from stackd.takeover.result import ImportedStack, Note

_ENV_FILE_LABEL = "com.docker.compose.project.environment_file"
"""Container label in which Compose records the files given with --env-file."""

_DOTENV = ".env"


def with_original_compose_file(engine: Engine, stack: ImportedStack, environment: Mapping[str, str]) -> ImportedStack:
    """Return `stack`, which was imported from a running Compose project, with the project's original Compose file as its stack
    file instead of one generated from the containers.

    If that file is missing or can't be made to work from another directory, return `stack` with a note that gives the reason.
    """
    labels = next(one.config.labels for one in engine.containers if one.project == stack.origin)
    try:
        return _reuse_compose_file(labels, stack, environment)
    except (RelocationError, StackdError) as error:
        why = error.problems[0].message if isinstance(error, SpecErrors) else str(getattr(error, "message", error))
        note = Note(
            "original Compose file",
            f"not copied, because {why}",
            "the stack file was generated from the running containers instead",
        )
        return replace(stack, notes=(note, *stack.notes))


def _reuse_compose_file(labels: Mapping[str, str], stack: ImportedStack, environment: Mapping[str, str]) -> ImportedStack:
    files, folder = labels.get(FILES, "").split(","), Path(labels.get(FOLDER, ""))
    if len(files) != 1 or not files[0]:
        raise RelocationError(f"the project has {len(files)} Compose files" if files[0] else "its location is unknown")
    if labels.get(_ENV_FILE_LABEL, str(folder / _DOTENV)) != str(folder / _DOTENV):
        raise RelocationError("its variables come from --env-file")
    file = folder / files[0]
    if file.parent != folder:
        raise RelocationError(f"its paths are relative to {folder}")
    side_files = DirectoryFiles(folder, confined=False)
    text = side_files.text(file.name)
    load_context = LoadContext(str(file), stack.name, side_files, environment, env_file_format=COMPOSE_FORMAT)
    loaded = load_stack(text, load_context)
    if any(warning.code == NEEDS_BUILD for warning in loaded.warnings):  # Compose's versions name such images differently
        raise RelocationError("it builds an image without naming it")
    if missing := sorted(stack.document["services"].keys() - {service.name for service in loaded.spec.services}):
        raise RelocationError(f"it does not define the running service {', '.join(missing)}")
    changed, notes = relocate_compose_file(decoded(text, file.name), load_document(text, load_context), stack.name)
    copies = {path: _copy(side_files, path) for path in loaded.side_files if (folder / path).is_file()}
    return replace(stack, text=changed.encode(), files=copies, notes=(*notes, *_notes(copies)))


def _copy(files: DirectoryFiles, path: str) -> bytes:
    if posixpath.isabs(path) or posixpath.normpath(path).startswith(".."):
        raise RelocationError(f"it refers to {path}, which is outside its directory")
    return files.read(path)


def _notes(copies: Mapping[str, bytes]) -> tuple[Note, ...]:
    if not copies:
        return ()
    hint = "check the copied files for passwords before you commit them"
    return (Note(f"files {', '.join(sorted(copies))}", "copied, because the stack file uses them", hint),)
