"""Spares `stackd validate` a second load of each stack that a git source would read exactly as the command has."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import PurePath

from stackd.base.errors import StackdError
from stackd.cli.stack_loading import StackFile, StackInputs
from stackd.cli.stack_search import RecordingFiles
from stackd.spec.env.commit_id import COMMIT_VARIABLE
from stackd.spec.files import Files
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import COMPOSE_FORMAT, FileText, LoadContext, RecordingEnvironment
from stackd.spec.stack import ExternalKind, MountType

_WORKING_DIRECTORY = "PWD"
_PLACE_VARIABLES = (COMMIT_VARIABLE.encode(), _WORKING_DIRECTORY.encode())
"""The variables that differ between a checkout and a commit, whatever the shell has."""


class LocalReadings:
    """The stacks that were loaded from the disk."""

    def __init__(self, stacks: Iterable[StackFile]) -> None:
        self._stacks = {(stack.path, stack.inputs.context.name): stack for stack in stacks if stack.inputs is not None}

    def load(self, text: bytes, context: LoadContext, overrides: Sequence[FileText]) -> LoadedStack:
        """Do what `load_stack` does for a source that has no variables."""
        local = self._stacks.get((context.file, context.name))
        if local is None or local.inputs is None or _depends_on_place(local.loaded, local.inputs):
            return load_stack(text, context, overrides)
        if not _has_same_inputs(local.inputs, StackInputs(text, context, tuple(overrides))):
            return load_stack(text, context, overrides)
        return local.loaded


def _depends_on_place(stack: LoadedStack, inputs: StackInputs) -> bool:
    """Return True if a stack uses the shell's variables, mounts a relative path, builds a folder, or may have given a network
    to a stack that git ignores.
    """
    shell = inputs.context.environment
    assert isinstance(shell, RecordingEnvironment)
    if shell.used.keys() - {_WORKING_DIRECTORY}:  # Compose's dialect always asks for that one
        return True
    mounts = (mount for service in stack.spec.services for mount in service.task.container.mounts)
    if any(mount.type is MountType.BIND and not _is_written_out(mount.source, inputs) for mount in mounts):
        return True
    if stack.builds or stack.inactive_builds:
        return True
    return stack.env_file_format == COMPOSE_FORMAT and any(one.kind is ExternalKind.NETWORK for one in stack.spec.externals)


def _is_written_out(path: str, inputs: StackInputs) -> bool:
    """Return True if the stack file has a mount's absolute path, which is outside its own directory and not above it."""
    mounted, folder = PurePath(path), PurePath(inputs.context.files.directory or "/")
    return path.encode() in inputs.text and not (mounted.is_relative_to(folder) or folder.is_relative_to(mounted))


def _has_same_inputs(local: StackInputs, of_source: StackInputs) -> bool:
    own = local.context
    context = replace(of_source.context, files=own.files, environment=own.environment, pack=None, kind_of=own.kind_of)
    if not isinstance(own.files, RecordingFiles) or of_source._replace(context=replace(context, is_source=False)) != local:
        return False
    contents = {path: _content(own.files, path) for path in sorted(own.files.paths)}
    if any(_content(of_source.context.files, path) != content for path, content in contents.items()):
        return False
    texts = [local.text, *(override.text for override in local.overrides)]
    texts += (content for content in contents.values() if isinstance(content, bytes))
    texts += (shared.content.text for shared in own.shared_files)
    return not any(name in text for name in _PLACE_VARIABLES for text in texts)


def _content(files: Files, path: str) -> bytes | str:
    """Return a file's content, or the code of the error in reading it."""
    try:
        return files.read(path)
    except StackdError as error:
        return error.code
