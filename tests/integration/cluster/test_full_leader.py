"""A push deploys while the leader's disk is full. `make chaos` has the same with a build."""

from contextlib import ExitStack

import pytest

from tests.chaos.cluster.commands import accepted_command
from tests.support.builders.planned_source import app
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.small_disks import full_disk, small_disk

pytestmark = [pytest.mark.needs("root", "net", "git"), pytest.mark.timeout(400)]


def a_commit(version):
    return {"shop.yaml": app(f"none:{version}", "command: [sleep, '999'], pull_policy: never, deploy: {replicas: 0}")}


def test_leader_that_cannot_fetch_hands_over_and_the_push_deploys(tmp_path):
    with ExitStack() as stack:
        for number in (1, 2, 3):
            stack.enter_context(small_disk(tmp_path / f"node{number}" / "data", "200m"))
        cluster = stack.enter_context(cluster_of(3, home=tmp_path))
        cluster.form(3)
        repository = Repository(tmp_path / "shop")
        repository.commit(a_commit(1))
        accepted_command(cluster[0], "source", "add", "shop", "--git", str(repository.path), "--interval", "2s")
        leader = cluster.leader()
        witness = next(node for node in cluster.nodes if node is not leader)
        with full_disk(leader.data):
            repository.commit(a_commit(2))
            cluster.eventually(lambda: "none:2" in witness.cli("service", "ls").out, "the push is deployed")
