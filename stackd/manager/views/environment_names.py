"""Finds the networks, configs and secrets of a stack's own environment (design/sources). No I/O.

The files alone don't decide: what runs keeps its names, and a stack that is skipped or applied alone still has its neighbours.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from stackd.engine.admit.references import find_object
from stackd.engine.state.model import Stack
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.view import View
from stackd.gitops.git.remote import repository_of
from stackd.spec.environment_names import defined_names, fixed_names, possible_counterparts, used_names, with_new_names
from stackd.spec.stack import External, StackSpec


class Origin(NamedTuple):
    """The `suffix` with which stacks are deployed, and where their files come from. `source` is "" for `apply`."""

    suffix: str
    source: str = ""
    repositories: frozenset[str] = frozenset()
    path: str = ""
    is_preview: bool = False
    environment: str = ""
    """The environment's name, or "" for a preview, since all previews have the same one."""

    @classmethod
    def of_source(cls, view: View, name: str, suffix: str, environment: str = "") -> Origin:
        source = view.sources.get(name)
        if source is None:
            return cls(suffix, name, environment=environment)
        repositories = frozenset({repository_of(source.location)})
        return cls(suffix, name, repositories, source.path, environment=environment if source.preview_of is None else "")

    @classmethod
    def of_stack(cls, view: View, stack: Stack) -> Origin:
        if stack.owner.source:
            return cls.of_source(view, stack.owner.source, stack.suffix)
        return cls(stack.suffix, repositories=frozenset(stack.repositories), is_preview=stack.preview is not None)

    def has_files_of(self, other: Origin) -> bool:
        """Return True if both deploy the same files. An `apply` outside git may have any."""
        if self.source and other.source and self.path != other.path:
            return False
        if not (self.source or (self.repositories and other.repositories)):
            return True
        return not self.repositories.isdisjoint(other.repositories)


class EnvironmentNames:
    """The objects of one environment: those of the `stacks` that are about to be deployed, and those in the cluster."""

    def __init__(self, view: View, origin: Origin, stacks: Sequence[StackSpec] = ()) -> None:
        self._view = view
        self._origin = origin
        self._stacks = {stack.name for stack in stacks}
        self._fixed = {stack.name: self._new_fixed_names(stack) for stack in stacks}
        self._defined = {
            External(kind=defined.kind, name=self._fixed[stack.name].get(defined, defined.name))
            for stack in stacks
            for defined in defined_names(stack)
        }

    def resolve(self, stack: StackSpec) -> StackSpec:
        """Return one of the stacks with the names of its environment."""
        used = {name for service in stack.services for name in used_names(service.task, service.settings)}
        foreign = used.union(stack.externals).difference(defined_names(stack))
        switched = {name: own for name in foreign if (own := self.counterpart(name))}
        if switched:
            kept = self._kept_names(stack)
            switched = {name: own for name, own in switched.items() if name.name not in kept}
        return with_new_names(stack, self._fixed[stack.name] | switched)

    def is_own(self, name: External) -> bool:
        if name in self._defined:
            return True
        owner = self.owner_of(name)
        if owner is None:
            return False
        if owner.name in self._stacks:
            return True
        origin = self._origin
        if not origin.suffix or owner.suffix != origin.suffix:
            return False
        if origin.source:
            return owner.owner.source == origin.source
        return origin.has_files_of(Origin.of_stack(self._view, owner))

    def counterpart(self, written: External) -> str:
        """Return the name of the environment's own version of another's object, or "" if it has none."""
        if not self._origin.suffix or self.is_own(written):
            return ""
        possible = sorted(possible_counterparts(written, self._origin.suffix), key=lambda name: name not in self._defined)
        return next((name.name for name in possible if self.is_own(name)), "")

    def owner_of(self, name: External) -> Stack | None:
        row = find_object(self._view, name.kind, name.name)
        return self._view.stacks.get(row.stack) if row is not None else None

    def _new_fixed_names(self, stack: StackSpec) -> dict[External, str]:
        if not self._origin.suffix:
            return {}
        names = fixed_names(stack, self._origin.suffix, self._origin.environment)
        return {fixed: name for fixed, name in names.items() if not self._is_in_place(fixed)}

    def _is_in_place(self, fixed: External) -> bool:
        """Return True if the environment has an object under its fixed name, or repeats one that the cluster file defines."""
        row = find_object(self._view, fixed.kind, fixed.name)
        if row is None or row.removing:
            return False
        if not row.stack:
            return f"{fixed.kind}s.{fixed.name}" in dict(declaration(self._view).owned)
        owner = self._view.stacks.get(row.stack)
        return (
            owner is not None
            and owner.suffix == self._origin.suffix
            and (owner.name in self._stacks or owner.owner.source == self._origin.source)
        )

    def _kept_names(self, stack: StackSpec) -> set[str]:
        """Return the names that a stack's file lists as shared or, until it has such a list, those that it runs with."""
        if stack.shared_names is not None:
            return set(stack.shared_names)
        release = current_manifest(self._view, stack.name)
        if release is None:
            return set()
        kept = {external.name for external in release.externals}
        for service in release.services:
            if (row := self._view.specs.get(service.spec)) is not None:
                kept.update(used.name for used in used_names(row.spec, service.settings))
        return kept


def in_own_environment(view: View, origin: Origin, stacks: Sequence[StackSpec]) -> tuple[StackSpec, ...]:
    """Return stacks that are deployed together, with the names of their environment. Doing this twice changes nothing."""
    if not origin.suffix:
        return tuple(stacks)
    return tuple(map(EnvironmentNames(view, origin, stacks).resolve, stacks))
