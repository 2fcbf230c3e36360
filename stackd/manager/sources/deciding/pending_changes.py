"""Compares a commit with its source's pending changes, to find the approvals, consents and groups that still count. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Set
from functools import cached_property

from msgspec.structs import replace

from stackd.engine.state.sources.stack_groups import groups_after_push
from stackd.engine.state.values import Wait
from stackd.engine.state.values.pending_changes import NO_CONSENT, WHOLE_COMMIT, Consent, PendingChange
from stackd.manager.core.interfaces import SecretSealer
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.deciding.content_digests import cluster_file_digest, stack_digest
from stackd.spec.load import LoadedStack

REMOVED = "removed"
"""The definition of a stack that a commit doesn't have."""


class CommitChanges:
    """The definitions of one commit, beside the changes that were `pending` before it. Digests are computed on demand."""

    def __init__(self, commit: SourceCommit, pending: Iterable[PendingChange], sealer: SecretSealer) -> None:
        self.commit = commit
        self._sealer = sealer
        self._digests: dict[str, str] = {}
        self.earlier = {change.stack: change for change in pending}

    @cached_property
    def _stacks(self) -> dict[str, LoadedStack]:
        snapshot = self.commit.snapshot
        return {stack.spec.name: stack for stack in (*snapshot.stacks, *snapshot.refused)}

    def digest_of(self, stack: str) -> str:
        """Hash a stack with its built images. An approval is for this digest."""
        if stack not in self._stacks:
            is_broken = any(broken.name == stack for broken in self.commit.snapshot.broken)
            return "broken" if is_broken else REMOVED
        if stack not in self._digests:
            self._digests[stack] = stack_digest(self._stacks[stack], self._sealer)
        return self._digests[stack]

    def definition_of(self, stack: str) -> str:
        """Hash a stack as it was read, so that the arrival of a built image doesn't make it another change."""
        if stack == WHOLE_COMMIT:
            return cluster_file_digest(self.commit.snapshot, self._sealer)
        if stack in self.commit.unbuilt:
            return stack_digest(self.commit.unbuilt[stack], self._sealer)
        return self.digest_of(stack)

    @cached_property
    def unchanged(self) -> dict[str, PendingChange]:
        """Return the pending changes that the commit still asks for."""
        return {stack: change for stack, change in self.earlier.items() if change.definition == self.definition_of(stack)}

    def origin_of(self, stack: str) -> str:
        """Return the commit that brought a stack's definition, which may have waited while others arrived."""
        change = self.unchanged.get(stack)
        if change is not None and change.commit:
            return change.commit
        return self.commit.snapshot.label

    def origins(self) -> tuple[tuple[str, str], ...]:
        """Return each stack whose definition has waited since an earlier commit, with that commit."""
        label = self.commit.snapshot.label
        return tuple((stack, self.origin_of(stack)) for stack in self.unchanged if self.origin_of(stack) != label)

    def is_approved(self, stack: str) -> bool:
        return stack in self.earlier and self.earlier[stack].approved == self.digest_of(stack)

    def is_urgent(self, stack: str) -> bool:
        """Return True if a user has let exactly this definition of a stack go ahead."""
        return stack in self.earlier and self.earlier[stack].is_urgent and stack in self.unchanged

    def consent_to(self, stack: str) -> Consent:
        """Return what a user has allowed for exactly this definition of a stack."""
        change = self.unchanged.get(stack)
        return change.consent if change is not None else NO_CONSENT

    def earlier_gates(self) -> list[Wait]:
        return [gate for change in self.earlier.values() for gate in change.gates]

    def groups_with(self, changed: Iterable[str]) -> dict[str, str]:
        """Return the group of each pending stack, once those of the `changed` ones that are new have joined them."""
        groups = {stack: change.group for stack, change in self.earlier.items() if change.group}
        arrived = [stack for stack in changed if stack not in self.unchanged or stack not in groups]
        return groups_after_push(groups, arrived, self.commit.snapshot.label)

    def pending_after(
        self,
        waits: Iterable[Wait],
        approved: Container[str],
        consents: Mapping[str, Consent],
        kept: Set[str],
        held: Collection[str] = (),
        later: Collection[Wait] = (),
    ) -> tuple[PendingChange, ...]:
        """Return the changes that wait, are `held` for data or have new `consents`, and the earlier ones of the `kept` stacks.
        All others end.
        """
        gates: defaultdict[str, list[Wait]] = defaultdict(list)
        for wait in waits:
            gates[wait.stack].append(wait)
        groups = self.groups_with([*held, *(stack for stack in gates if self._needs_group(gates[stack][0]))])
        pending = {}
        for stack in dict.fromkeys((*gates, *consents, *held)):
            change = self.unchanged.get(stack) or PendingChange(stack=stack, definition="", commit=self.commit.snapshot.label)
            pending[stack] = replace(
                change,
                definition=self.definition_of(stack),
                group=groups.get(stack, ""),
                approved=self.digest_of(stack) if stack in approved else change.approved,
                consent=consents.get(stack, change.consent),
                gates=tuple(gates[stack]),
                later_gates=tuple(wait for wait in later if wait.stack == stack),
                is_interrupted=False,
            )
        for stack, change in self.earlier.items():
            is_worth_keeping = stack != WHOLE_COMMIT or change.consent != NO_CONSENT
            if stack in kept and stack not in pending and is_worth_keeping:
                pending[stack] = replace(change, group=groups.get(stack, ""), is_interrupted=True)
        return tuple(pending.values())

    def _needs_group(self, wait: Wait) -> bool:
        """Return False for a stack that has only ever held up its whole commit, and so is deployed with that."""
        earlier = self.earlier.get(wait.stack)
        return bool(wait.definition or (earlier is not None and earlier.group))
