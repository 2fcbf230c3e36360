"""Stored sign-ins are bounded, and end whenever the credentials that made them do."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE
from stackd.engine.admit.commands.access import sign_ins
from stackd.engine.admit.inputs import (
    CreateAuthority,
    CreateSignIn,
    FinishRootRotation,
    PutUser,
    RemoveUser,
    ReportClusterRestore,
    RotateRoot,
    UpdateCluster,
    UseSignIn,
)
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import OidcBinding
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.unit.engine.access.ca_support import AUTHORITY, ROTATION
from tests.unit.engine.access.sign_ins_support import a_link

ADD_ANN = PutUser(name="ann", role=UserRole.VIEWER, principal=TEST_USER)
REMOVE_ANN = RemoveUser(name="ann", principal=TEST_USER)


def create(cluster, id, user="ann"):
    return cluster.submit(CreateSignIn(link=a_link(cluster, id, user), principal=TEST_USER))


def use(cluster, id):
    return cluster.submit(UseSignIn(id=id, cookie_digest=b"cookie", principal=TEST_USER))


def stored(cluster):
    return {one.id for one in cluster.view.sign_ins.values()}


@pytest.fixture
def cluster():
    cluster = ToyCluster(nodes=0)
    cluster.submit(ADD_ANN, replace(ADD_ANN, name="ben"), UpdateCluster(principal=TEST_USER, dashboard="ui.test"))
    create(cluster, "a")
    use(cluster, "a")
    create(cluster, "b", "ben")
    return cluster


def test_link_works_once_and_is_deleted_after_it_has_expired(cluster):
    assert use(cluster, "a").code == "dashboard.sign_in.unknown"
    cluster.now += 2 * MINUTE
    assert use(cluster, "b").code == "dashboard.sign_in.unknown"
    create(cluster, "c")
    assert stored(cluster) == {"a", "c"}


@pytest.mark.parametrize(
    ("change", "left"),
    [
        (REMOVE_ANN, {"b"}),
        (replace(ADD_ANN, oidc=OidcBinding(issuer="https://ci.test", claims=(("project_id", "1"),))), {"b"}),
        (replace(ADD_ANN, role=UserRole.ADMIN), {"a", "b"}),
        (ReportClusterRestore(), set()),
        (UpdateCluster(principal=TEST_USER, dashboard="off"), set()),
        (UpdateCluster(principal=TEST_USER, dashboard="other.test"), set()),
        (UpdateCluster(principal=TEST_USER, dashboard="UI.test", name="shop"), {"a", "b"}),
    ],
)
def test_sign_ins_end_with_their_user_their_host_name_or_a_restore(cluster, change, left):
    assert cluster.submit(change).changed
    assert stored(cluster) == left


def test_root_rotation_ends_all_sign_ins(cluster):
    cluster.submit(CreateAuthority(authority=AUTHORITY, principal=TEST_USER))
    cluster.submit(RotateRoot(rotation=ROTATION, version=cluster.view.authority.version, principal=TEST_USER))
    cluster.submit(FinishRootRotation(sealed_secrets=b"new", version=cluster.view.authority.version))
    assert not stored(cluster)


def test_waiting_request_fails_if_its_user_was_replaced_or_its_sender_is_no_admin(cluster):
    waiting = CreateSignIn(link=a_link(cluster, "c"), principal=TEST_USER)
    ben = Principal(kind=PrincipalKind.CERTIFICATE, name="ben")
    assert cluster.submit(replace(waiting, principal=ben)).code == "api.access.denied"
    cluster.submit(REMOVE_ANN, ADD_ANN)
    assert cluster.submit(waiting).code == "cluster.user.unknown"


def test_user_at_the_limit_loses_unused_links_first_and_displaces_nobody_else(cluster, monkeypatch):
    monkeypatch.setattr(sign_ins, "PER_USER_MAX", 2)
    monkeypatch.setattr(sign_ins, "SIGN_INS_MAX", 3)
    for id in "cde":
        create(cluster, id)
    assert create(cluster, "f", "ben").code == "dashboard.sign_in.limit"
    assert stored(cluster) == {"a", "b", "e"}


@pytest.mark.parametrize(
    "setting",
    [{"name": "a\nb"}, {"name": "x" * 64}, *({"dashboard": one} for one in ("*.a.test", "https://a.test", "10.0.0.1"))],
)
def test_invalid_name_is_refused(cluster, setting):
    assert cluster.submit(UpdateCluster(principal=TEST_USER, **setting)).code == "cluster.setting"


@pytest.mark.parametrize("command", [REMOVE_ANN, ADD_ANN], ids=["removed", "demoted"])
def test_sessions_that_an_admin_created_for_others_end_with_that_role(cluster, command):
    ann = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
    cluster.submit(replace(ADD_ANN, role=UserRole.ADMIN))
    cluster.submit(CreateSignIn(link=replace(a_link(cluster, "invited", "ben"), created_by=ann), principal=ann))
    assert use(cluster, "invited").changed
    cluster.submit(command)
    assert stored(cluster) - {"a"} == {"b"}
