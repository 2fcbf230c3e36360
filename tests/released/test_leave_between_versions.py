"""`cluster leave` works between this version and 1.5, which neither checks for data nor stores that a node has left."""

import pytest

from tests.integration.cluster.leaving_support import await_problem, deploy_database, run
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.needs("root", "net", "git", "restic")]


@pytest.mark.parametrize("release", ["af5cf01"], indirect=True)
@pytest.mark.parametrize("older", ["command", "worker", "worker and command", "manager"])
def test_a_node_leaves_between_versions(release, older, tmp_path):
    def program(part):
        return release.program if part in older else STACKD

    with cluster_of(2, started=False) as cluster:
        manager, worker = cluster.nodes
        manager.program = program("manager")
        worker.program = program("worker")
        cluster.start()
        cluster.form(managers=1)
        deploy_database(cluster, worker, tmp_path)
        worker.program = program("command")
        done = run(worker, "cluster", "leave")
        assert done.out == "Node left the cluster.\n"
        assert ("cannot check whether this node has the only copy" in done.err) == ("command" not in older)
        if older != "manager":
            await_problem(manager, f"{worker.name}, which has left the cluster")
