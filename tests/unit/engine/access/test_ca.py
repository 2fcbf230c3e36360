"""Tests of the stored certificate authority: creation, version conflicts, and token and root rotation."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.base.ids import NodeId
from stackd.base.time import HOUR, Duration, Instant
from stackd.engine.admit.commands.access.ca import nodes_with_old_root
from stackd.engine.admit.inputs import (
    Applied,
    CreateAuthority,
    FinishRootRotation,
    Input,
    RegisterNode,
    Rejected,
    RemoveNode,
    ReportNode,
    RotateRoot,
    RotateToken,
    UpdateCluster,
)
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.values import NodeCertificate, NodeState, Role
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description
from tests.unit.engine.access.ca_support import AUTHORITY, ROTATION


def a_cluster(nodes: int = 2) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes)
    cluster.submit(CreateAuthority(authority=AUTHORITY, principal=TEST_USER))
    for number in range(1, nodes + 1):
        cluster.submit(register_with_issuer(number, "k1"))
    return cluster


def register_with_issuer(number: int, issuer: str) -> RegisterNode:
    certificate = NodeCertificate(role=Role.WORKER, issuer=issuer, until=Instant(9))
    return RegisterNode(id=NodeId(f"node{number}"), description=a_description(number), certificate=certificate)


def authority(cluster: ToyCluster) -> CertificateAuthority:
    found = cluster.view.authority
    assert found is not None
    return found


def begin(cluster: ToyCluster, **fields: Any) -> None:
    rotation = msgspec.structs.replace(ROTATION, **fields)
    reply = cluster.submit(RotateRoot(rotation=rotation, version=authority(cluster).version, principal=TEST_USER))
    assert isinstance(reply, Applied)


def finish(cluster: ToyCluster) -> str:
    reply = cluster.submit(FinishRootRotation(sealed_secrets=b"t2", version=authority(cluster).version))
    return reply.code if isinstance(reply, Rejected) else ""


def test_creating_a_second_ca_keeps_the_first() -> None:
    cluster = a_cluster()
    other = msgspec.structs.replace(AUTHORITY, root_pem=b"another")
    reply = cluster.submit(CreateAuthority(authority=other, principal=TEST_USER))
    assert isinstance(reply, Applied)
    assert not reply.changed
    assert authority(cluster).root_pem == b"old"


@pytest.mark.parametrize(
    "command",
    [
        RotateToken(role=Role.WORKER, sealed_secrets=b"t2", version=0, principal=TEST_USER),
        RotateRoot(rotation=ROTATION, version=0, principal=TEST_USER),
        FinishRootRotation(sealed_secrets=b"t2", version=0),
    ],
    ids=lambda command: type(command).__name__,
)
def test_ca_change_is_rejected_if_the_ca_is_stale_or_missing(command: Input) -> None:
    for cluster, code in ((a_cluster(), "cluster.authority.stale"), (ToyCluster(), "cluster.authority.missing")):
        reply = cluster.submit(command)
        assert isinstance(reply, Rejected)
        assert reply.code == code


def test_join_token_rotation_keeps_the_root_certificate() -> None:
    cluster = a_cluster()
    version = authority(cluster).version
    cluster.submit(RotateToken(role=Role.WORKER, sealed_secrets=b"t2", version=version, principal=TEST_USER))
    assert authority(cluster).sealed_secrets == b"t2"
    assert authority(cluster).root_pem == b"old"


def test_root_rotation_finishes_when_every_node_uses_the_new_root() -> None:
    cluster = a_cluster()
    begin(cluster)
    cluster.submit(register_with_issuer(1, "k2"))
    assert nodes_with_old_root(cluster.view) == ["node2"]
    assert finish(cluster) == "cluster.root.rotating"
    cluster.submit(register_with_issuer(2, "k2"))
    assert finish(cluster) == ""
    done = authority(cluster)
    assert (done.root_pem, done.issuer, done.sealed_key, done.sealed_secrets) == (b"new", "k2", b"s2", b"t2")
    assert done.rotation is None


def test_down_node_blocks_root_rotation_until_it_is_removed() -> None:
    cluster = a_cluster()
    begin(cluster)
    cluster.submit(register_with_issuer(1, "k2"))
    cluster.submit(ReportNode(id=NodeId("node2"), state=NodeState.DOWN))
    assert finish(cluster) == "cluster.root.rotating"
    cluster.alive.discard(NodeId("node2"))
    cluster.submit(RemoveNode(id=NodeId("node2"), principal=TEST_USER))
    assert finish(cluster) == ""


def test_root_rotation_restarts_when_given_a_new_target() -> None:
    cluster = a_cluster(nodes=1)
    begin(cluster)
    cluster.submit(register_with_issuer(1, "k2"))
    begin(cluster, issuer="k3", root_pem=b"newest")
    assert finish(cluster) == "cluster.root.rotating"
    cluster.submit(register_with_issuer(1, "k3"))
    assert finish(cluster) == ""
    assert authority(cluster).root_pem == b"newest"


def test_finishing_root_rotation_without_one_in_progress_is_a_no_op() -> None:
    cluster = a_cluster()
    version = authority(cluster).version
    assert finish(cluster) == ""
    assert authority(cluster).version == version


def test_registration_without_a_certificate_keeps_the_stored_certificate() -> None:
    cluster = a_cluster(nodes=1)
    cluster.submit(RegisterNode(id=NodeId("node1"), description=a_description(1)))
    assert nodes_with_old_root(cluster.view) == []


def test_cluster_update_validates_and_stores_the_certificate_lifetime() -> None:
    cluster = a_cluster()
    cluster.submit(UpdateCluster(principal=TEST_USER, history_limit=7, certificate_life_ns=Duration(2 * HOUR)))
    assert authority(cluster).certificate_life_ns == 2 * HOUR
    assert cluster.view.cluster is not None
    assert cluster.view.cluster.history_limit == 7
    again = cluster.submit(UpdateCluster(principal=TEST_USER, certificate_life_ns=Duration(2 * HOUR)))
    assert isinstance(again, Applied)
    assert not again.changed
    short = cluster.submit(UpdateCluster(principal=TEST_USER, certificate_life_ns=Duration(1)))
    assert isinstance(short, Rejected)
    assert short.code == "cluster.setting"


def test_ca_repr_hides_secrets() -> None:
    assert "t1" not in repr(AUTHORITY)
    assert "s1" not in repr(AUTHORITY)
