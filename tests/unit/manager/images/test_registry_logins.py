"""Tests of how registry logins are stored and which nodes receive them."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.control.registries import LOG_IN, LOG_OUT, REGISTRIES, LoginRequest, LogoutRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, StackdError
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.values import SealedLogin
from stackd.images.logins import RegistryLogin
from stackd.manager.dispatcher.assignments import NodeAssignments
from stackd.manager.images.registry_logins import login_for, unseal_login
from stackd.spec.stack import ContainerSpec, Mount, MountType
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.builders.manager import unseal

HUB = LoginRequest(login=RegistryLogin(registry="https://index.docker.io/v1/", user="ann", password="s3cret"), check=False)


def test_registry_login_is_stored_encrypted_and_its_password_is_never_returned() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))

        shown = await manager.calls.call(LOG_IN, HUB, ANN)
        assert (shown.name, shown.user, shown.credentials) == ("docker.io", "ann", ("password",))
        (kept,) = manager.view.cluster.logins
        for written in (encode(manager.view.cluster), msgspec.json.encode(shown), repr(kept).encode(), repr(HUB).encode()):
            assert b"s3cret" not in written
        assert unseal_login(kept, manager.key.open_blob).password == "s3cret"
        assert login_for(manager.view, "library/nginx:1", manager.key.open_blob).user == "ann"
        assert login_for(manager.view, "elsewhere.test/nginx:1", manager.key.open_blob) is None
        with pytest.raises(StackdError):
            unseal_login(msgspec.structs.replace(kept, registry="elsewhere.test"), manager.key.open_blob)

        again = LoginRequest(login=RegistryLogin(registry="docker.io", token="t0k3n"), check=False)
        await manager.calls.call(LOG_IN, again, ANN)
        (item,) = (await manager.calls.call(REGISTRIES, Empty(), ANN)).items
        assert (item.user, item.credentials) == ("", ("token",)), "the new one takes the place of the old one"
        await manager.calls.call(LOG_OUT, LogoutRequest(registry="docker.io"), ANN)
        assert manager.view.cluster.logins == ()
        with pytest.raises(Refused) as unknown:
            await manager.calls.call(LOG_OUT, LogoutRequest(registry="docker.io"), ANN)
        assert unknown.value.code == "registry.not_found"

    play(story)


@pytest.mark.parametrize(
    ("login", "code"),
    [
        (RegistryLogin(registry="a b", token="x"), "registry.name.bad"),
        (RegistryLogin(registry="../etc", token="x"), "registry.name.bad"),
        (RegistryLogin(registry="r.test"), "registry.login.bad"),
        (RegistryLogin(registry="r.test", user="ann"), "registry.login.bad"),
        (RegistryLogin(registry="r.test", user="a:b", password="x"), "registry.login.bad"),
        (RegistryLogin(registry="r.test", user="ann", password="x\ny"), "registry.login.bad"),
        (RegistryLogin(registry="r.test", user="ann", password="x", token="y"), "registry.login.bad"),
        (RegistryLogin(registry="r.test", authority="no certificate"), "registry.login.bad"),
    ],
)
def test_invalid_registry_login_is_refused_and_not_stored(login: RegistryLogin, code: str) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        with pytest.raises(StackdError) as refused:
            await manager.calls.call(LOG_IN, LoginRequest(login=login, check=False), ANN)
        assert refused.value.code == code
        assert manager.view.cluster.logins == ()

    play(story)


def logged_in(cluster: ToyCluster, *registries: str, password: str = "s3cret") -> None:
    """Store logins, sealed so that the fake `unseal` can read them."""
    logins = tuple(
        SealedLogin(
            registry=name,
            sealed=encode(RegistryLogin(registry=name, user="ann", password=password))[::-1],
            created_at=Instant(1),
        )
        for name in registries
    )
    cluster.put(msgspec.structs.replace(cluster.view.cluster, logins=logins))


def test_node_receives_only_the_registry_logins_that_its_tasks_need() -> None:
    cluster = ToyCluster(nodes=2)
    logged_in(cluster, "shop.test", "other.test")
    cluster.describe_node(1, executors=("docker", "container"))
    cluster.run(a_spec("shop.test/web:1"), settings(1))
    cluster.settle()
    (task,) = cluster.tasks()
    sessions = {name: NodeAssignments(cluster.view, NodeId(name), unseal) for name in ("node1", "node2")}
    told = {name: [one.logins for one in session.complete()] for name, session in sessions.items()}
    other = "node2" if task.node_id == "node1" else "node1"
    assert [one.registry for one in told[task.node_id][0]] == ["shop.test"]
    assert told[other] == [None]

    session = sessions[task.node_id]
    assert session.changes(()) == []
    logged_in(cluster, "shop.test", "other.test", password="another")
    (news,) = session.changes(())
    assert [one.password for one in news.logins] == ["another"]
    assert news.tasks == ()
    cluster.run(a_spec("shop.test/web:1"), settings(0))
    cluster.settle()
    assert [one.logins for one in session.changes([task.id])] == [()], "nothing pulls from there any more"


@pytest.mark.parametrize(("executor", "told"), [("process", None), ("container", ["shop.test"])])
def test_node_that_runs_a_task_without_an_image_gets_no_registry_login(executor: str, told: list[str] | None) -> None:
    cluster = ToyCluster(nodes=1)
    logged_in(cluster, "shop.test")
    cluster.describe_node(1, executors=("process", "container"))
    spec = msgspec.structs.replace(a_spec(), container=ContainerSpec(image="shop.test/web:1"), executor=executor)
    cluster.run(spec, settings(1))
    cluster.settle()
    (message,) = NodeAssignments(cluster.view, NodeId("node1"), unseal).complete()
    assert (message.logins and [one.registry for one in message.logins]) == told


def test_node_receives_the_login_for_an_image_that_its_task_mounts() -> None:
    cluster = ToyCluster(nodes=1)
    logged_in(cluster, "pages.test", "other.test")
    cluster.describe_node(1, executors=("docker", "container"))
    mount = Mount(type=MountType.IMAGE, source="pages.test/site:1", target="/www")
    cluster.run(msgspec.structs.replace(a_spec(), container=ContainerSpec(image="web:1", mounts=(mount,))), settings(1))
    cluster.settle()
    (message,) = NodeAssignments(cluster.view, NodeId("node1"), unseal).complete()
    assert [login.registry for login in message.logins] == ["pages.test"]
