"""Checks the names under `needs` in `.stackd.yaml` against the stacks of a repository. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice

from stackd.base.errors import Problem, StackdError
from stackd.gitops.layout.candidates import derived_name
from stackd.gitops.layout.discovery import SUFFIXES
from stackd.gitops.layout.environments import OTHER_ENVIRONMENT, as_overlay
from stackd.gitops.layout.not_stacks import declared_name
from stackd.gitops.settings.file import SourceSettings
from stackd.gitops.settings.order import find_cycles
from stackd.spec.nodes import nearest

CYCLES_SHOWN = 20


def declared_needs(settings: SourceSettings) -> dict[str, tuple[str, ...]]:
    """Return what each stack needs, if anything. All names have the environment's suffix."""
    suffix = settings.environment.suffix
    return {
        stack + suffix: tuple(name + suffix for name in rules.needs) for stack, rules in settings.stacks.items() if rules.needs
    }


def needed_by(stacks: Iterable[str], settings: SourceSettings) -> set[str]:
    """Return the stacks that any of `stacks` needs. All names have the environment's suffix."""
    needs = declared_needs(settings)
    return {name for stack in stacks for name in needs.get(stack, ())}


def need_cycles(settings: SourceSettings) -> Iterator[Problem]:
    """Yield an error at each need that closes a cycle, up to a limit."""
    graph = {stack: rules.needs or () for stack, rules in settings.stacks.items()}
    for stack, name, *rest in islice(find_cycles(graph), CYCLES_SHOWN):
        message = f"stacks.{stack}.needs makes a cycle: {' needs '.join((stack, name, *rest))}"
        hint = "remove one of these needs; to deploy stacks together, give them the same `revert_group`"
        yield Problem("source.needs.cycle", message, settings.positions[f"stacks.{stack}.needs.{name}"], hint)


def unknown_needs(settings: SourceSettings, stacks: Iterable[str], elsewhere: Iterable[str]) -> Iterator[Problem]:
    """Yield an error at each name that one of `stacks` needs, and that is no stack in any environment.

    `stacks` have the environment's suffix. `elsewhere` is read only if a name is missing among them.
    """
    present = {name.removesuffix(settings.environment.suffix) for name in stacks}
    needs = ((stack, name) for stack, rules in settings.stacks.items() if stack in present for name in rules.needs or ())
    missing = [(stack, name) for stack, name in needs if name not in present]
    if not missing:
        return
    known = present.union(elsewhere)
    for stack, name in missing:
        if name in known:
            continue
        hint = "remove the name if that stack was deleted; a stack can need only stacks of its own source"
        if near := nearest(name, known - {stack}):
            hint = f'did you mean "{near}"?'
        position = settings.positions[f"stacks.{stack}.needs.{name}"]
        yield Problem("source.needs.unknown", f'unknown stack "{name}" under stacks.{stack}.needs', position, hint)


def stacks_elsewhere(
    settings: SourceSettings, skipped: Mapping[str, str], root_name: str, read: Callable[[str], bytes]
) -> Iterator[str]:
    """Yield the names of the stacks whose only file is for another environment, such as `mail/stack.staging.yaml`."""
    for path, reason in skipped.items():
        if reason.startswith(OTHER_ENVIRONMENT) and (overlay := as_overlay(path)) is not None:
            name = settings.names.get(path, "")
            with suppress(StackdError):  # its own environment reports that
                name = name or declared_name(read(path)) or ""
            yield name or derived_name(overlay.base + SUFFIXES[0], root_name)
