"""Runs the conversions in order, and cuts their writes into Raft log entries."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from stackd.base.ids import Entropy
from stackd.base.levels import OLDEST_LEVEL
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.state.draft import BYTES_MAX, CHANGES_MAX, Draft, drafting
from stackd.engine.state.faults import FAULT, describe_fault
from stackd.engine.state.store import Tables
from stackd.engine.state.view import View
from stackd.engine.step import Decision
from stackd.engine.upgrade import cluster, releases, revisions, services, sources, stacks, volumes
from stackd.engine.upgrade.conversion import Conversion, is_below

_Stage = Callable[[View], Iterable[Conversion]]

_CONVERTED_LEVEL = 13
"""A cluster has reached this level only under a leader that had run the `_EARLY_STAGES`."""

_EARLY_STAGES: tuple[_Stage, ...] = (
    volumes.expand_slot_templates,
    volumes.track_existing_volumes,
    volumes.record_writers_of_stopped_services,
    # These two read the old forms of revisions.
    releases.store_implied_releases,
    services.restore_jobs_left_by_rollbacks,
    # These three read the releases.
    releases.hold_stacks_of_held_sources,
    releases.store_implied_holds,
    services.convert_services,
    services.drop_early_proofs,
    revisions.convert_revisions,
    sources.suspend_outdated_sources,
    sources.convert_source_statuses,
    cluster.store_declared_commit,
    cluster.settle_rebalancing,
)

_STAGES: tuple[_Stage, ...] = (
    stacks.rename_default_image_pins,
    # Last, because the stages above depend on the stored level.
    cluster.raise_to_oldest_level,
)

_LATE_STAGES: tuple[_Stage, ...] = (sources.store_reasons,)
"""The previous release can't read what these store, so they wait until the cluster has left its level."""


def conversion_slices(state: Tables, now: Instant, entropy: Entropy) -> Iterator[Decision]:
    """Yield the log entries that convert the old records in `state`, and none if it has none.

    The caller must apply each entry to `state`, and nothing else, before it asks for the next. Otherwise it must start over.
    A conversion that raises is left out, and reported in `faults` and as an event: one odd record must not stop a cluster.
    """
    queue = _ConversionQueue(_stages_for(state))
    while not queue.is_done:
        with drafting(state, max(state.now, now), entropy) as draft:
            faults = queue.fill(draft)
            transaction = draft.transaction()
        if transaction is not None:
            yield Decision(transaction=transaction, replies=(), faults=faults)


def _stages_for(view: View) -> tuple[_Stage, ...]:
    if is_below(view, _CONVERTED_LEVEL):
        return (*_EARLY_STAGES, *_STAGES)
    if is_below(view, OLDEST_LEVEL + 1):
        return _STAGES
    return _LATE_STAGES


class _ConversionQueue:
    """The conversions that have yet to run. Each stage is planned once, when all earlier ones have run."""

    def __init__(self, stages: Sequence[_Stage]) -> None:
        self._stages = list(reversed(stages))
        self._stage_name = ""
        self._planned: list[Conversion] = []

    @property
    def is_done(self) -> bool:
        return not self._stages and not self._planned

    def fill(self, draft: Draft) -> tuple[tuple[str, str], ...]:
        """Run conversions until the next would exceed the limits of a log entry. Return the stages that raised, with why."""
        faults = {}
        records = 0
        size = 0
        while not self.is_done:
            savepoint = draft.savepoint()
            try:
                if not self._planned:
                    self._plan_next_stage(draft)
                    continue
                conversion = self._planned.pop()
                conversion(draft)
            except Exception as error:
                draft.rollback(savepoint)
                faults[self._stage_name] = describe_fault(error)
                continue
            # The draft's own estimate is too low for services and revisions, which make up most of a slice.
            changes = draft.changes_since(savepoint)
            is_first = records == 0
            records += len(changes)
            size += sum(len(encode(after or before)) for before, after in changes)
            if not is_first and (records > CHANGES_MAX or size > BYTES_MAX):
                draft.rollback(savepoint)
                self._planned.append(conversion)
                break
        for stage, fault in faults.items():
            draft.event(FAULT, stage, fault)
        return tuple(faults.items())

    def _plan_next_stage(self, view: View) -> None:
        stage = self._stages.pop()
        self._stage_name = stage.__name__
        self._planned = list(stage(view))[::-1]
