"""A node whose disk is full stays up when its role changes, and completes the change once it has space."""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.small_disks import full_disk, small_disk

pytestmark = pytest.mark.needs("root", "net")

PAGE = 4096
FAILURES = ("failed to renew the node certificate", "failed to become a manager", "failed to write the Raft log")


@contextmanager
def nearly_full_disk(path, free_pages):
    spare = path / "spare"
    spare.write_bytes(bytes(free_pages * PAGE))
    with full_disk(path):
        spare.unlink()
        yield


# Each size ends the promotion at another write: the certificate, the identity, the note of its address, and the log.
@pytest.mark.parametrize("free_pages", [2, *(pytest.param(pages, marks=pytest.mark.long) for pages in (1, 3, 4))])
def test_node_is_promoted_and_demoted_on_a_full_disk(tmp_path, free_pages):
    with small_disk(tmp_path / "node2" / "data", "64m") as disk, cluster_of(2, home=tmp_path) as cluster:
        cluster.form(1)
        leader, node = cluster.nodes

        def has_logged(*texts):
            return any(text in node.log.read_text() for text in texts)

        with nearly_full_disk(disk, free_pages):
            assert leader.cli("node", "promote", "node2", "--detach").code == 0
            cluster.eventually(lambda: has_logged(*FAILURES) or not node.is_running, "a write has failed")
            assert node.is_running, cluster.report()
        cluster.until_ready(managers=2)

        with full_disk(disk):
            assert leader.cli("node", "demote", "node2", "--detach").code == 0
            cluster.eventually(lambda: node.state == "worker" or not node.is_running, "the node has left its role")
            assert node.is_running, cluster.report()
        cluster.until_ready(managers=1)
