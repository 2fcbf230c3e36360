"""Spares `stackd validate` a second load of each stack that a git source would read exactly as the command has."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from stackd.base.errors import StackdError
from stackd.cli.stack_loading import StackFile, StackInputs
from stackd.cli.stack_search import RecordingFiles
from stackd.spec.env.commit_id import COMMIT_VARIABLE
from stackd.spec.files import Files
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import COMPOSE_FORMAT, FileText, LoadContext
from stackd.spec.stack import ExternalKind, MountType

_WORKING_DIRECTORY = "PWD"
_PLACE_VARIABLES = (COMMIT_VARIABLE.encode(), _WORKING_DIRECTORY.encode())
"""The variables that differ between a checkout and a commit, whatever the shell has."""


class WatchedShell(Mapping[str, str]):
    """The shell's variables, which a source lacks. `is_used` is set once a lookup has found one."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self.is_used = False

    def __getitem__(self, name: str) -> str:
        value = self._variables[name]
        self.is_used |= name != _WORKING_DIRECTORY  # Compose's dialect always asks for it
        return value

    def __iter__(self) -> Iterator[str]:
        return iter(self._variables)

    def __len__(self) -> int:
        return len(self._variables)


class LocalReadings:
    """The stacks that were loaded from the disk, without any variable of the shell."""

    def __init__(self, stacks: Iterable[StackFile]) -> None:
        self._stacks = {(stack.path, stack.inputs.context.name): stack for stack in stacks if stack.inputs is not None}

    def load(self, text: bytes, context: LoadContext, overrides: Sequence[FileText]) -> LoadedStack:
        """Do what `load_stack` does for a source that has no variables."""
        local = self._stacks.get((context.file, context.name))
        if local is None or local.inputs is None or _depends_on_place(local.loaded):
            return load_stack(text, context, overrides)
        if not _has_same_inputs(local.inputs, StackInputs(text, context, tuple(overrides))):
            return load_stack(text, context, overrides)
        return local.loaded


def _depends_on_place(stack: LoadedStack) -> bool:
    """Return True if a stack mounts or builds a folder, or may have given a network to a stack that git ignores."""
    mounts = (mount for service in stack.spec.services for mount in service.task.container.mounts)
    if stack.builds or stack.inactive_builds or any(mount.type is MountType.BIND for mount in mounts):
        return True
    return stack.env_file_format == COMPOSE_FORMAT and any(one.kind is ExternalKind.NETWORK for one in stack.spec.externals)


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
