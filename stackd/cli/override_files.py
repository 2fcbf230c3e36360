"""Decides whether several `-f` files are the layers of one stack, as they always are for Compose, or stacks of their own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from stackd.base.errors import Problem, StackdError
from stackd.cli.stack_loading import Candidate, load_candidate
from stackd.cli.stack_search import find_stacks
from stackd.cli.stack_selection import StackSelection
from stackd.gitops.layout.discovery import is_conventional, is_override
from stackd.gitops.layout.not_stacks import declared_name

_INCOMPLETE = frozenset({"spec.image.missing", "spec.services.missing", "spec.yaml.no_stack"})
"""The problems of a file that lacks what an earlier file may supply. Any other says nothing about its purpose."""

_UNDEFINED = frozenset({"spec.reference.undefined", "spec.dependency.undefined"})
"""The problems of a layer, but also of a stack that forgot a declaration. Merged, its `web` would replace the first file's."""


def are_layers(selection: StackSelection, environment: Mapping[str, str]) -> bool:
    """Return True if a later file can't stand alone, and none of the later files is evidently another stack."""
    if len(selection.paths) < 2 or any(Path(path).is_dir() for path in selection.paths):
        return False
    candidates = find_stacks(selection, environment, merges=True).candidates
    if len(candidates) != len(selection.paths):
        return False
    first, *later = candidates
    name = _written_name(first) or first.name
    needs_base = False
    for candidate in later:
        if is_conventional(candidate.file) or _written_name(candidate) not in ("", name):
            return False
        if _is_incomplete(candidate, first, load_candidate(candidate, selection, environment)[1]):
            needs_base = True
        elif candidate.name != first.name:
            return False
    return needs_base


def _is_incomplete(candidate: Candidate, first: Candidate, problems: Sequence[Problem]) -> bool:
    codes = {problem.code for problem in problems}
    if codes & _INCOMPLETE or is_override(candidate.display_path, problems):
        return True
    return bool(codes & _UNDEFINED) and (is_conventional(first.file) or candidate.name == first.name)


def _written_name(candidate: Candidate) -> str:
    try:
        return declared_name(candidate.files.text(candidate.file)) or ""
    except StackdError:  # loading the file reports it
        return ""
