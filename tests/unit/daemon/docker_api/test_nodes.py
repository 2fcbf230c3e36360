"""Tests of the translation of Docker's node updates."""

from __future__ import annotations

import pytest

from stackd.api.cluster import UpdateNodeRequest
from stackd.daemon.docker_api.nodes import node_change
from stackd.engine.state.values import Availability, Role
from stackd.http.messages import HttpError

NODE = {
    "ID": "n1",
    "Version": {"Index": 7},
    "Spec": {"Labels": {"old": "1", "same": "2"}, "Role": "worker", "Availability": "active"},
}


def test_node_update_includes_only_changed_fields() -> None:
    body = b'{"Labels":{"same":"2","new":"3"},"Role":"manager","Availability":"active"}'
    wanted = UpdateNodeRequest(name="n1", role=Role.MANAGER, labels={"new": "3"}, labels_removed=("old",))
    assert node_change(NODE, "7", body) == wanted


def test_node_update_sets_availability_to_drain() -> None:
    body = b'{"Labels":{"old":"1","same":"2"},"Role":"worker","Availability":"drain"}'
    assert node_change(NODE, "7", body) == UpdateNodeRequest(name="n1", availability=Availability.DRAIN)


@pytest.mark.parametrize(
    ("version", "body", "status"),
    [("6", b"{}", 500), ("7", b"{", 400), ("7", b'{"Role":"king","Availability":"active"}', 400), ("7", b"{}", 400)],
)
def test_node_update_rejects_a_stale_version_or_invalid_spec(version: str, body: bytes, status: int) -> None:
    with pytest.raises(HttpError) as refused:
        node_change(NODE, version, body)
    assert refused.value.status == status
