"""Rewrites a cluster's records into the forms that earlier releases have stored."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.levels import downgrade
from stackd.base.records import encode
from stackd.engine.state.model import Cluster, Revision, Service, Source
from stackd.engine.state.model.data_writers import DataWriters
from stackd.engine.state.model.outcomes import ServiceOutcome
from stackd.engine.state.model.releases import Release
from stackd.engine.state.status import Volume
from stackd.engine.state.store import Transaction
from stackd.engine.state.view import TABLE_OF
from tests.support.builders.engine import ToyCluster

FIRST_LEVEL_OF = {Volume: 2, ServiceOutcome: 7, Release: 8, DataWriters: 12}


def age(cluster: ToyCluster, level: int) -> None:
    """Leave of the state only what a cluster of this feature level has stored."""
    puts, deletes = [], []
    for name in TABLE_OF.values():
        for row in cluster.view.tables[name].values():
            if level < FIRST_LEVEL_OF.get(type(row), row.needs_level):
                deletes.append((name, row.key))
            elif (old := _old_form(downgrade(_with_flags(row), level), level)) != row:
                puts.append(old)
    transaction = Transaction(now=cluster.now, puts=tuple(puts), deletes=tuple(deletes))
    cluster.store.apply(cluster.store.index + 1, encode(transaction))


def _with_flags(row):
    """Set the flags by which releases up to 2.0 have told their records from older ones."""
    match row:
        case Source():
            return replace(row, new_names=True)
        case Revision():
            return replace(row, has_outcomes=True, covers_all_services=bool(row.finished_at))
        case Cluster():
            return replace(row, rebalances_compose=bool(row.rebalance_tasks))
    return row


def _old_form(row, level):
    match row:
        case Cluster():
            return replace(row, feature_level=level)
        case Service() if level < 7:
            return replace(row, default_executor=row.default_executor if level == 6 else "")
        case Revision() if level < 7:
            return replace(row, changed=None, held=(), cause=None, has_outcomes=False, covers_all_services=False)
        case Revision() if level < 8:
            return replace(row, changed=None, held=())
        case Source() if level < 8:
            return replace(row, held_stacks=())
        case Source() if level < 9:
            return replace(row, held_stacks=tuple(hold for hold in row.held_stacks if not hold.fallbacks))
    return row


def records(view) -> dict:
    return {(name, row.key): row for name in TABLE_OF.values() for row in view.tables[name].values()}


def upgrade(cluster: ToyCluster) -> None:
    """Elect a leader of this release, and check that it replaces no task and leaves nothing to convert."""
    tasks = {task.id: task.spec for task in cluster.view.tasks.values()}
    cluster.convert()
    assert cluster.convert() == 0
    assert {task.id: task.spec for task in cluster.view.tasks.values()} == tasks
    cluster.new_leader()
