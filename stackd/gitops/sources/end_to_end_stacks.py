"""Keeps the stacks of end-to-end tests from being deployed, unless they already run. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from stackd.base.errors import Position, Problem
from stackd.gitops.layout.end_to_end import FOR_END_TO_END_TESTS, end_to_end_tests, in_end_to_end_folder
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.snapshot import ReadResult, SourceSnapshot, StacksOf
from stackd.spec.load import LoadedStack


def without_end_to_end_stacks[Found: (ReadResult, SourceSnapshot)](found: Found, running: Mapping[str, str]) -> Found:
    """Return `found` with those stacks as skipped files. `running` maps the source's deployed stacks to their files.

    One that runs from such a folder keeps following its file, with a warning.
    """
    files = end_to_end_tests((stack.file for stack in found.stacks), found.settings)
    if not files:
        return found
    tests = [stack for stack in found.stacks if stack.file in files]
    kept = [stack for stack in tests if _runs(stack, running)]
    skipped = files - {stack.file for stack in kept}
    stacks = tuple(stack for stack in found.stacks if stack.file not in skipped)
    warnings = [warning for warning in found.warnings if warning.position is None or warning.position.file not in skipped]
    warnings += map(_running_warning, kept)
    if not stacks and not found.broken:
        warnings.append(_ONLY_TESTS)
    return replace(
        found,
        stacks=stacks,
        warnings=tuple(dict.fromkeys(warnings)),
        skipped=dict(sorted({**found.skipped, **dict.fromkeys(skipped, FOR_END_TO_END_TESTS)}.items())),
    )


def without_skipped(stacks_of: StacksOf, snapshot: SourceSnapshot) -> StacksOf:
    """Return a reader of other environments that leaves out the end-to-end tests which `snapshot` has skipped."""
    skipped = {path for path, reason in snapshot.skipped.items() if reason == FOR_END_TO_END_TESTS}
    return lambda environment: [stack for stack in stacks_of(environment) if stack.file not in skipped]


def _runs(stack: LoadedStack, running: Mapping[str, str]) -> bool:
    """A name alone isn't enough: a test's file often has the name of the real stack, and must never take its place."""
    return stack.file in running.values() or in_end_to_end_folder(running.get(stack.spec.name, ""))


def _running_warning(stack: LoadedStack) -> Problem:
    return Problem(
        "source.stack.test_folder",
        f"the stack {stack.spec.name} is in a directory for end-to-end tests, and is deployed only because it already runs",
        Position(stack.file),
        f"list {stack.file} in {SETTINGS_FILE}: under include to keep it, or under exclude to remove it",
        severity="warning",
    )


_ONLY_TESTS = Problem(
    "source.stacks.none",
    "all stack files are in directories for end-to-end tests",
    hint=f"list those to deploy under include in {SETTINGS_FILE}",
    severity="warning",
)
