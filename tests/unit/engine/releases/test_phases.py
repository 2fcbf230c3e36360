"""A revision's duration is divided into phases."""

from __future__ import annotations

from stackd.api.control.history import entry_of_revision
from stackd.base.time import SECOND
from stackd.cli.commands.sources.history import format_revision
from stackd.engine.admit.inputs import PutSource
from stackd.engine.state.model import Source
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, SourceKind
from stackd.manager.views.releases.revisions import history
from stackd.spec.stack import ServiceMode, UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, settings


def test_history_counts_each_moment_of_overlapping_tasks_once():
    cluster = ToyCluster()
    cluster.alive.clear()
    cluster.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="/repo"), principal=SYSTEM))
    command = cluster.deployment(
        ("web", a_spec(), settings(2, update=UpdateConfig(monitor_ns=5 * SECOND))),
        ("migrate", a_spec(), settings(mode=ServiceMode.REPLICATED_JOB)),
        source="main",
        principal=Principal(kind=PrincipalKind.SOURCE, name="main"),
        fetch_ns=2 * SECOND,
    )
    cluster.submit(command)
    web, job = cluster.tasks(), cluster.tasks("shop_migrate")
    steps = (3, web + job, "STARTING", 0), (4, job, "COMPLETE", 0), (1, web, "STARTING", SECOND), (6, web, "RUNNING", SECOND)
    for seconds, tasks, state, interval in steps:
        cluster.round(seconds * SECOND)
        for task in tasks:
            cluster.report(task, TaskState[state], check_interval_ns=interval)
    cluster.settle()
    (revision,) = history(cluster.view)
    assert revision.duration_seconds == 19
    assert " fetch 2 s, pull 3 s, migration 4 s, start 1 s, health 6 s, monitor 5 s\n" in format_revision(
        revision, entry_of_revision(revision), cluster.now
    )
