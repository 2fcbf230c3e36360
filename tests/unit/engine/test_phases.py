"""A revision's duration is divided into phases."""

from __future__ import annotations

from stackd.base.time import SECOND
from stackd.cli.commands.sources.history import format_revision
from stackd.engine.state.task_state import TaskState
from stackd.manager.views.revisions import history
from stackd.spec.stack import ServiceMode, UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, settings


def test_history_counts_each_moment_of_overlapping_tasks_once():
    cluster = ToyCluster()
    cluster.alive.clear()
    cluster.deploy(
        ("web", a_spec(), settings(2, update=UpdateConfig(monitor_ns=5 * SECOND))),
        ("migrate", a_spec(), settings(mode=ServiceMode.REPLICATED_JOB)),
    )
    web, job = cluster.tasks(), cluster.tasks("shop_migrate")
    for seconds, tasks, state in ((3, web + job, "STARTING"), (4, job, "COMPLETE"), (6, web, "RUNNING")):
        cluster.round(seconds * SECOND)
        for task in tasks:
            cluster.report(task, TaskState[state])
    cluster.settle()
    (revision,) = history(cluster.view)
    assert revision.duration_seconds == 18
    assert " jobs 4 s, start 6 s, monitor 5 s, pull 3 s\n" in format_revision(revision, cluster.now)
