"""Tests of certificates that expire while there is no quorum. Managers must renew their own, without a restart."""

from __future__ import annotations

import pytest

from tests.support.builders.idle_stack import deploy, running
from tests.support.hosts.cluster import cluster_of
from tests.support.pki.backdated import expire_in, has_expired

pytestmark = pytest.mark.needs("root", "net")

LEFT_SECONDS = 15.0
"""Remaining certificate lifetime when the daemons start. It must exceed the startup time."""


def test_cluster_recovers_without_restarts_after_certificates_expire_without_a_quorum() -> None:
    with cluster_of(4) as cluster:
        cluster.form(3)
        alone, *others, worker = cluster.nodes
        deploy(alone)
        before = running(alone)
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            expire_in(node.data, alone.data, seconds=LEFT_SECONDS)
        lives = [alone, worker]
        for node in lives:
            node.start_soon()
        for node in lives:
            node.wait_started()
            assert not has_expired(node.data)
        pids = [node.pid for node in lives]
        cluster.eventually(lambda: has_expired(worker.data), "the certificates have run out")
        for node in others:
            node.start()
        cluster.until_ready(3)
        assert [node.pid for node in lives] == pids
        cluster.eventually(lambda: not any(has_expired(node.data) for node in cluster.nodes), "all have new certificates")
        assert running(alone) == before
