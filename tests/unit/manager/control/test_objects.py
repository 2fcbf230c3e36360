"""Tests of creating, listing and removing networks, configs and secrets through the Control service."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.api.control.networks import CREATE_NETWORK, NETWORKS, NetworkRequest
from stackd.api.control.objects import (
    CONFIGS,
    CREATE_CONFIG,
    CREATE_SECRET,
    INSPECT_CONFIG,
    REMOVE_OBJECT,
    SECRETS,
    UPDATE_CONTENT,
    ContentRequest,
    FileRequest,
    RemoveRequest,
)
from stackd.api.control.service import NameRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, Refused
from stackd.spec.files import MAX_CONFIG_BYTES, MAX_SECRET_BYTES
from stackd.spec.stack import (
    ConfigSpec,
    External,
    ExternalKind,
    FileRef,
    NetworkAttachment,
    NetworkSpec,
    Pool,
    SecretSpec,
    StackSpec,
)
from stackd.spec.stack.digest import blob_digest
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.simulator.stacks import a_service, a_stack

PASSWORD = b"correct horse battery staple"
SITE = b"listen 80;"


def on_networks(stack: StackSpec, *networks: NetworkSpec, external: str = "") -> StackSpec:
    """Return the stack with all of its services attached to these networks."""
    names = [one.name for one in networks] + ([external] if external else [])
    attachments = tuple(NetworkAttachment(network=name) for name in names)
    services = tuple(
        msgspec.structs.replace(service, task=msgspec.structs.replace(service.task, networks=attachments))
        for service in stack.services
    )
    externals = (External(kind=ExternalKind.NETWORK, name=external),) if external else ()
    return msgspec.structs.replace(stack, services=services, networks=networks, externals=externals)


def test_network_can_be_created_listed_and_removed() -> None:
    async def story(manager: LiveManager) -> None:
        spec = NetworkSpec(name="common", pools=(Pool(subnet="10.9.0.0/24"),))
        made = await manager.calls.call(CREATE_NETWORK, NetworkRequest(spec=spec), ANN)
        assert (made.state, made.capacity, made.vxlan_id) == ("ready", 253, 4096)
        assert [part.gateway for part in made.subnets] == ["10.9.0.1"]
        assert (await manager.calls.call(NETWORKS, Empty(), ANN)).items == (made,)
        await manager.calls.call(REMOVE_OBJECT, RemoveRequest(kind=ExternalKind.NETWORK, name="common"), ANN)
        assert (await manager.calls.call(NETWORKS, Empty(), ANN)).items == ()

    play(story)


def test_network_list_shows_attached_services_and_address_usage() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(on_networks(a_stack("shop", a_service("web", replicas=2)), NetworkSpec(name="shop_default")))
        await manager.settle()
        (network,) = (await manager.calls.call(NETWORKS, Empty(), ANN)).items
        assert network.services == ("shop_web",)
        assert network.addresses == 3  # two tasks and the virtual IP
        assert network.stack == "shop"

    play(story)


def test_removing_a_network_in_use_is_refused_and_names_the_services() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.calls.call(CREATE_NETWORK, NetworkRequest(spec=NetworkSpec(name="common")), ANN)
        await manager.apply(on_networks(a_stack("shop", a_service("web")), external="common"))
        with pytest.raises(Refused, match="shop_web is using it") as refused:
            await manager.calls.call(REMOVE_OBJECT, RemoveRequest(kind=ExternalKind.NETWORK, name="common"), ANN)
        assert refused.value.code == "object.in_use"

    play(story)


def test_config_can_be_created_and_inspected() -> None:
    async def story(manager: LiveManager) -> None:
        request = FileRequest(name="site", data=SITE, labels={"tier": "front"})
        made = await manager.calls.call(CREATE_CONFIG, request, ANN)
        assert (made.size_bytes, made.digest, made.labels) == (len(SITE), blob_digest(SITE), {"tier": "front"})
        detail = await manager.calls.call(INSPECT_CONFIG, NameRequest(name="site"), ANN)
        assert (detail.config, detail.data) == (made, SITE)
        with pytest.raises(NotFound):
            await manager.calls.call(INSPECT_CONFIG, NameRequest(name="other"), ANN)

    play(story)


def test_created_secret_is_stored_encrypted_and_never_returned() -> None:
    async def story(manager: LiveManager) -> None:
        made = await manager.calls.call(CREATE_SECRET, FileRequest(name="password", data=PASSWORD), ANN)
        assert made.services == ()
        answers = (made, *(await manager.calls.call(SECRETS, Empty(), ANN)).items)
        assert PASSWORD not in msgspec.json.encode(answers)
        assert all(PASSWORD not in entry.data for entry in manager.log.entries)
        (blob,) = manager.view.blobs.values()
        assert blob.sealed
        assert manager.key.open_blob(blob.data, blob.digest) == PASSWORD

    play(story)


def test_updating_a_secret_returns_the_affected_services() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.calls.call(CREATE_SECRET, FileRequest(name="common", data=b"one"), ANN)
        stack = a_stack("shop", a_service(secret="common"))
        await manager.apply(
            msgspec.structs.replace(stack, secrets=(), externals=(External(kind=ExternalKind.SECRET, name="common"),))
        )
        request = ContentRequest(kind=ExternalKind.SECRET, name="common", data=b"another password")
        assert [one.name for one in (await manager.calls.call(UPDATE_CONTENT, request, ANN)).items] == ["shop_web"]
        assert not any(b"another password" in entry.data for entry in manager.log.entries)
        assert "another password" not in repr(request)
        for bad in (msgspec.structs.replace(request, data=b""), msgspec.structs.replace(request, kind=ExternalKind.NETWORK)):
            with pytest.raises(Refused):
                await manager.calls.call(UPDATE_CONTENT, bad, ANN)

    play(story)


def test_empty_or_oversized_configs_and_secrets_are_refused() -> None:
    async def story(manager: LiveManager) -> None:
        for create, most in (
            (CREATE_CONFIG, MAX_CONFIG_BYTES),
            (CREATE_SECRET, MAX_SECRET_BYTES),
        ):
            for data in (b"", bytes(most + 1)):
                with pytest.raises(Refused) as refused:
                    await manager.calls.call(create, FileRequest(name="file", data=data), ANN)
                assert refused.value.code == "object.size"
            await manager.calls.call(create, FileRequest(name="file", data=bytes(most)), ANN)

    play(story)


def test_creating_an_existing_config_is_refused() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.calls.call(CREATE_CONFIG, FileRequest(name="site", data=SITE), ANN)
        with pytest.raises(Refused) as refused:
            await manager.calls.call(CREATE_CONFIG, FileRequest(name="site", data=b"other"), ANN)
        assert refused.value.code == "object.exists"
        with pytest.raises(NotFound):
            await manager.calls.call(REMOVE_OBJECT, RemoveRequest(kind=ExternalKind.CONFIG, name="other"), ANN)

    play(story)


def test_config_and_secret_lists_show_the_services_that_use_them() -> None:
    async def story(manager: LiveManager) -> None:
        stack = a_stack("shop", a_service("web", secret="password"), secrets={"password": PASSWORD})
        config = ConfigSpec(name="shop_site", digest=blob_digest(SITE), data=SITE)
        await manager.apply(msgspec.structs.replace(stack, configs=(config,)))
        (secret,) = (await manager.calls.call(SECRETS, Empty(), ANN)).items
        (listed,) = (await manager.calls.call(CONFIGS, Empty(), ANN)).items
        assert secret.services == ("shop_web",)
        assert (listed.name, listed.services) == ("shop_site", ())

    play(story)


def test_external_secrets_digest_is_filled_into_the_service_spec() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.calls.call(CREATE_SECRET, FileRequest(name="password", data=PASSWORD), ANN)
        stack = a_stack("shop", a_service("web"))
        service = stack.services[0]
        ref = FileRef(source="password", target="password")
        container = msgspec.structs.replace(service.task.container, secrets=(ref,))
        user = msgspec.structs.replace(service, task=msgspec.structs.replace(service.task, container=container))
        external = External(kind=ExternalKind.SECRET, name="password")
        await manager.apply(msgspec.structs.replace(stack, services=(user,), externals=(external,)))
        row = manager.view.specs.get(manager.service().spec)
        assert row is not None
        assert row.spec.container.secrets[0].digest == manager.key.secret_digest(PASSWORD)
        assert (await manager.calls.call(SECRETS, Empty(), ANN)).items[0].services == ("shop_web",)

    play(story)


def test_deploying_a_secret_with_a_driver_is_refused() -> None:
    async def story(manager: LiveManager) -> None:
        stack = msgspec.structs.replace(
            a_stack("shop", a_service("web")), secrets=(SecretSpec(name="shop_password", data=b"", driver="vault"),)
        )
        with pytest.raises(Refused) as refused:
            await manager.apply(stack)
        assert refused.value.code == "deploy.secret.driver"

    play(story)


def test_cluster_update_changes_only_the_given_settings() -> None:
    async def story(manager: LiveManager) -> None:
        first = await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(rebalance=2), ANN)
        second = await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(history=9), ANN)
        assert (first.rebalance_tasks, first.history_limit) == (2, 5)
        assert (second.rebalance_tasks, second.history_limit) == (2, 9)
        third = await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(address_pools=("172.20.0.0/14",), subnet_bits=22), ANN)
        assert (third.address_pools, third.subnet_bits, third.history_limit) == (("172.20.0.0/14",), 22, 9)
        with pytest.raises(Refused):
            await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(history=0), ANN)

    play(story)
