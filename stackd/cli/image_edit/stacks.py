"""Loads local stacks in all their environments, optionally with edits that haven't been written yet.

As in a git source, the shell's variables are not used: a job's $TAG would hide the one in `.env`. A stack may therefore have
errors here, such as a required variable, and is still returned.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from stackd.base.errors import Problem, SpecErrors
from stackd.cli.stack_loading import Candidate, load_candidate, read_inputs
from stackd.cli.stack_search import find_stacks, listed_environments
from stackd.cli.stack_selection import StackSelection
from stackd.gitops.layout.environments import as_overlay
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.load import LoadedDocument, load_document
from stackd.spec.named_environment import is_environment_name
from stackd.spec.overlays.profiles import ALL
from stackd.spec.stack import StackSpec

_TEMPLATES = ("example", "sample", "template", "dist")
"""Endings of `.env` files that are meant to be copied, and don't name an environment."""


@dataclass(frozen=True, slots=True)
class LocalStack:
    """A stack in one environment. `spec` is None if it has `errors`."""

    candidate: Candidate
    selection: StackSelection
    loaded: LoadedDocument
    spec: StackSpec | None
    errors: tuple[Problem, ...]

    @property
    def name(self) -> str:
        return self.loaded.document.name or self.candidate.name

    @property
    def environment(self) -> str:
        return self.selection.environment

    @property
    def images(self) -> dict[str, str]:
        return {name: service.image for name, service in self.loaded.document.services.items()}

    def with_contents(self, contents: Mapping[Path, bytes]) -> LocalStack:
        """Load the stack again as if the files at these resolved paths had these contents. Raises SpecErrors."""
        files = _EditedFiles(Path(self.candidate.files.directory), contents)
        return _load(replace(self.candidate, files=files), self.selection)


def load_stacks(paths: tuple[str, ...], selected: str) -> list[LocalStack]:
    """Load the stacks under `paths` once for each environment. Raises SpecErrors for invalid YAML, or if the environment
    `selected` is unknown.
    """
    base = StackSelection(paths, profiles=(ALL,))
    stacks = []
    for name in dict.fromkeys((*(listed_environments(paths) or _implied_environments(base)), *filter(None, (selected,)))):
        selection = replace(base, environment=name)
        found = find_stacks(selection, {})
        if name == selected and (errors := [one for one in found.problems if one.severity == "error"]):
            raise SpecErrors(errors)
        stacks += [_load(candidate, selection) for candidate in found.candidates]
    return stacks


def _implied_environments(selection: StackSelection) -> Iterator[str]:
    """Yield "" for the base files, and each environment that an overlay next to a stack file is named after."""
    yield ""
    for candidate in find_stacks(selection, {}).candidates:
        for base, name in filter(None, map(as_overlay, sorted(os.listdir(candidate.files.directory)))):
            if base in (VARIABLES_FILE, Path(candidate.file).stem) and is_environment_name(name) and name not in _TEMPLATES:
                yield name


def _load(candidate: Candidate, selection: StackSelection) -> LocalStack:
    stack, problems = load_candidate(candidate, selection, {})
    return LocalStack(
        candidate,
        selection,
        load_document(*read_inputs(candidate, selection, {})),
        stack.spec if stack else None,
        () if stack else problems,
    )


class _EditedFiles(DirectoryFiles):
    def __init__(self, folder: Path, contents: Mapping[Path, bytes]) -> None:
        super().__init__(folder, confined=False)
        self._contents = contents

    def text(self, name: str) -> bytes:
        return self._edited(name, super().text(name))

    def read(self, path: str) -> bytes:
        return self._edited(path, super().read(path))

    def _edited(self, path: str, saved: bytes) -> bytes:
        return self._contents.get(Path(self.directory, path).resolve(), saved)
