"""The last gate of a change: the stacks that it needs, and the others of its named `revert_group` (design/sources). No I/O."""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from functools import cached_property

from msgspec.structs import replace

from stackd.base.errors import Problem
from stackd.base.records import Pairs
from stackd.engine.admit.commands.releases.holds import without_held_stacks
from stackd.engine.admit.commands.services.stack_objects import listed_names
from stackd.engine.admit.inputs import DeployCommit
from stackd.engine.admit.references import find_object
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.model.releases import StackHold
from stackd.engine.state.releases.stack_needs import dependent_stacks, is_settled
from stackd.engine.state.sources.stack_groups import RevertGroups
from stackd.engine.state.view import View
from stackd.gitops.layout.needs import declared_needs
from stackd.gitops.settings.order import Edge, Relation, order_changes
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.deploy.revert_groups import find_moves
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.sources.deciding.pending_changes import CommitChanges
from stackd.spec.defaults import ALONE
from stackd.spec.stack import ExternalKind


def needs_to_store(view: View, source: str, snapshot: SourceSnapshot) -> Pairs:
    """Return each stack with each that it needs. A need for a deleted stack lasts until that is gone, to order the removal."""
    needs = [(stack, name) for stack, names in declared_needs(snapshot.settings).items() for name in names]
    present = snapshot.stack_names()
    for stack in view.stacks.values():
        if stack.needs and stack.owner.source == source:
            needs += [(stack.name, name) for name in stack.needs if name not in present and name in view.stacks]
    return tuple(dict.fromkeys(needs))


def blaming_needed_stacks(refused: Mapping[str, Problem], snapshot: SourceSnapshot) -> dict[str, Problem]:
    """Return the refusals, in which a missing network, config or secret points to a needed stack that is skipped."""
    skipped = {*refused, *(broken.name for broken in snapshot.broken)}
    needs = declared_needs(snapshot.settings)
    problems = dict(refused)
    for stack, problem in refused.items():
        needed = ", ".join(name for name in needs.get(stack, ()) if name in skipped)
        if needed and problem.code == "deploy.external.missing":
            message = f"{problem.message}; it needs {needed}, which is skipped"
            problems[stack] = dataclasses.replace(problem, message=message, hint=f"fix {needed} first")
    return problems


class StackOrder:
    """Finds the changes of one commit that wait for other stacks."""

    def __init__(self, view: View, changes: CommitChanges, division: RevertGroups | None) -> None:
        self._view = view
        self._changes = changes
        self._snapshot = changes.commit.snapshot
        self._source = view.sources.get(changes.commit.source)
        self._needs = declared_needs(self._snapshot.settings)
        self._groups: defaultdict[str, set[str]] = defaultdict(set)
        for stack, group in division.chosen if division is not None else ():
            if group != ALONE:
                self._groups[group].add(stack)

    @cached_property
    def ordered_stacks(self) -> set[str]:
        """Return the stacks whose change or removal may have to wait here."""
        source = self._changes.commit.source
        stored = (stack.needs for stack in self._view.stacks.values() if stack.needs and stack.owner.source == source)
        deleted = {name for needs in stored for name in needs}.difference(self._snapshot.stack_names())
        waiting = (gate.stack for gate in self._changes.earlier_gates() if gate.other)
        return deleted.union(self._needs, waiting, *self._groups.values())

    def find_waits(self, whole: DeployCommit, prepared: PreparedStacks, changed: Set[str], waiting: Set[str]) -> list[Edge]:
        """Return the waits of the `changed` stacks of the commit `whole`, apart from those `waiting` at an earlier gate."""
        ready = {stack for stack in changed - waiting if not self._changes.is_urgent(stack)}
        if self.ordered_stacks.isdisjoint(ready):
            return []
        held = set(without_held_stacks(self._view, whole).held)
        unfinished = {*changed, *self._skipped, *held}
        removed = changed & set(whole.prune)
        edges = [*self._need_edges(ready - removed, unfinished), *self._removal_edges(ready & removed, unfinished)]
        moves = self._moves(prepared, changed - removed, removed)
        edges = [edge for edge in edges if not any({edge.stack, edge.other} <= move for move in moves)]
        edges += self._rolled_back_together(ready, held)
        stuck = {*waiting, *self._skipped}
        groups = [*self._groups.values(), *(move for move in moves if move.isdisjoint(stuck))]
        given = [Edge(hold.stack, failed, Relation.TOGETHER) for hold in self._holds.values() for failed in hold.returns_with]
        given += self._uses_of_new_objects([stack for stack in whole.stacks if stack.name in changed])
        return order_changes(ready, stuck, edges, groups, given)

    def find_later_needs(self, whole: DeployCommit, changed: Set[str], waiting: Set[str]) -> list[Edge]:
        """Return the needs that would keep the stacks back which are `waiting` at an earlier gate."""
        stacks = {stack for stack in waiting - set(whole.prune) if stack in self._needs and not self._changes.is_urgent(stack)}
        if not stacks:
            return []
        held = without_held_stacks(self._view, whole).held
        return list(self._need_edges(stacks, {*changed, *self._skipped, *held}))

    @cached_property
    def _holds(self) -> dict[str, StackHold]:
        return {hold.stack: hold for hold in self._source.held_stacks} if self._source is not None else {}

    @cached_property
    def _skipped(self) -> set[str]:
        """Return the stacks with an error or a hazard. A file that can't be parsed stands for the stack that it had."""
        if not self._snapshot.broken:
            return set()
        source = self._changes.commit.source
        owned = {stack.name: stack.owner.file for stack in self._view.stacks.values() if stack.owner.source == source}
        return {*self._snapshot.kept_stacks(owned), *(broken.name for broken in self._snapshot.broken)}

    def _moves(self, prepared: PreparedStacks, changed: Set[str], removed: Set[str]) -> list[set[str]]:
        """Return the stacks between which a port, a host name or a volume passes in one step, so that none can go first.

        The users of a secret with new content don't count, because they can get it later.
        """
        manifests = tuple(replace(stack, externals=()) for stack in prepared.manifests if stack.name in changed)
        return list(map(set, find_moves(self._view, replace(prepared, manifests=manifests), changed, removed)))

    def _uses_of_new_objects(self, stacks: Sequence[StackManifest]) -> Iterator[Edge]:
        """Yield each stack that admission would refuse before another, and with it all that is deployed at the same time."""
        owners = {(kind, name): stack.name for stack in stacks for kind in ExternalKind for name in listed_names(stack, kind)}
        for stack in stacks:
            for external in stack.externals:
                owner = owners.get((external.kind, external.name))
                if owner is not None and find_object(self._view, external.kind, external.name) is None:
                    yield Edge(stack.name, owner, Relation.USES)

    def _need_edges(self, stacks: Iterable[str], unfinished: Set[str]) -> Iterator[Edge]:
        present = self._snapshot.stack_names()
        for stack in sorted(stacks):
            for name in self._needs.get(stack, ()):
                if name not in present and name not in self._skipped:
                    continue  # this environment or preview doesn't have it
                if name in unfinished or not is_settled(self._view, name):
                    yield Edge(stack, name)

    def _removal_edges(self, stacks: Iterable[str], unfinished: Set[str]) -> Iterator[Edge]:
        """Yield the waits of removals for the stacks that needed them. Once such a stack is gone, only the wait recalls it."""
        for stack in sorted(stacks):
            earlier = (gate.other for gate in self._changes.earlier_gates() if gate.stack == stack and gate.other)
            for name in sorted({*dependent_stacks(self._view, stack), *earlier}):
                if name in unfinished or not is_settled(self._view, name):
                    yield Edge(stack, name, Relation.NEEDED_BY)

    def _rolled_back_together(self, ready: Set[str], held: Set[str]) -> Iterator[Edge]:
        """Yield the waits of changed members of a group for those that were rolled back with them, and stay so."""
        for group in self._groups.values():
            for stack in sorted(group & ready & self._holds.keys()):
                for name in sorted(group & held):
                    if self._holds[name].commit == self._holds[stack].commit:
                        yield Edge(stack, name, Relation.TOGETHER)
