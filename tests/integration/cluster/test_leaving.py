"""A node that leaves with a database's data says so, and the database waits until it gets that data back."""

import re
import signal

import pytest

from stackd.engine.state.values import Role
from tests.integration.cluster.leaving_support import await_problem, deploy_database, rows_on, run
from tests.support.hosts.cluster import cluster_of

pytestmark = pytest.mark.needs("root", "net", "restic")


@pytest.mark.parametrize(
    ("managers", "options"),
    [(1, ()), pytest.param(1, ("--force",), marks=pytest.mark.long), pytest.param(2, (), marks=pytest.mark.long)],
    ids=["worker", "forced", "leader"],
)
def test_a_database_waits_for_the_host_that_has_left_and_gets_its_data_back(managers, options, tmp_path):
    with cluster_of(2) as cluster:
        cluster.form(managers)
        home = cluster.leader() if managers > 1 else cluster[1]
        (manager,) = (node for node in cluster.nodes if node is not home)
        deploy_database(cluster, home, tmp_path)
        assert f"`stackd volume move shop_data --to {manager.name}`" in run(home, "cluster", "leave", *options).err
        waiting = await_problem(manager, f"{home.name}, which has left the cluster")
        assert "`stackd volume restore shop_data" in waiting.why
        assert "auto-restore" not in {problem.kind for problem in manager.status().problems}

        home.join(cluster.token(Role.WORKER, manager), manager.join_address)
        choices = await_problem(manager, "may be newer").next
        run(manager, *re.search(r"use the copy on \S+ `stackd ([^`]*)`", choices)[1].split())
        manager.eventually(lambda: rows_on(home) == 2, "the database has started on its old rows")


def test_a_forced_leave_ends_although_the_manager_hangs():
    with cluster_of(2) as cluster:
        cluster.form(1)
        manager, worker = cluster.nodes
        manager.signal(signal.SIGSTOP)
        try:
            done = run(worker, "cluster", "leave", "--force")
        finally:
            manager.resume()
        assert "warning" not in done.err
        assert worker.state == "idle"
