"""Tests when the Compose keys that earlier releases ignored take effect for new and for deployed services."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.errors import Refused, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import ApplyStacks, PutSource, RaiseLevel
from stackd.engine.state.values import SYSTEM, Owner
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.deploy.staging import deploy, prepare
from stackd.manager.views.stacks.ignored_keys import ignored_key_warnings
from tests.support.builders.commits import Repository
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.spec import load, service_file

FIXED = "networks: {default: {ipv4_address: 10.9.0.2}}"
SUBNET = "networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24, aux_addresses: {router: 10.9.0.3}}]}}}"


def shop(settings, rest=""):
    return load(service_file(settings, rest), name="shop")


async def apply(manager, settings, rest=""):
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    request = ApplyRequest(stacks=(shop(settings, rest).spec,), files=("shop.yaml",))
    return await manager.calls.call(APPLY, request, ANN)


def as_read_before(settings):
    spec = shop(settings).spec
    return replace(spec, services=tuple(replace(service, compose_keys=()) for service in spec.services))


async def deploy_ignoring_keys(manager, settings):
    """Deploy a stack as `docker stack deploy` does, which ignores these keys and can't list them."""
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    prepared = prepare([(as_read_before(settings), Owner(file="shop.yaml"))], manager.key)
    command = ApplyStacks(label="first", stacks=prepared.manifests, principal=ANN.principal, role=ANN.role)
    await deploy(manager.writer, prepared, command)


def task(manager):
    return manager.view.specs[manager.service().spec].spec


def warnings(manager):
    return [one.message for one in ignored_key_warnings(manager.view, "shop")]


def test_formerly_ignored_compose_keys_take_effect_at_once_for_a_new_service():
    async def story(manager):
        await apply(manager, "container_name: shop-front\nexpose: [80, 53/udp, 90-91]\npid: host")
        assert task(manager).networks[0].aliases == ("shop-front", "web")
        assert task(manager).container.host_namespaces == ("pid",)
        assert (manager.service().settings.exposed_ports, warnings(manager)) == ((80, 90, 91), [])

    play(story)


@pytest.mark.parametrize(
    "key", ["container_name: front", "expose: [80]", "network_mode: none", "network_mode: host", "network_mode: service:vpn"]
)
def test_syncing_the_same_commit_after_an_upgrade_changes_no_service_and_reports_the_ignored_compose_key(key):
    async def story(manager):
        await manager.deploy_from_source(as_read_before(key))
        before, repository = manager.service(), Repository(manager)
        await repository.follow()
        repository.commit = SourceSnapshot(label="commit of shop", stacks=(shop(key),))
        for _ in range(2):
            await repository.poll()
            assert manager.service().spec_version == before.spec_version
            (warning,) = warnings(manager)
            assert key.partition(":")[0] in warning

    play(story)


def test_next_service_change_applies_ignored_compose_keys_but_host_access_needs_confirmation():
    keys = "container_name: front\nipc: host\n"

    async def story(manager):
        await deploy_ignoring_keys(manager, keys)
        assert not (await apply(manager, keys)).changed
        await apply(manager, f"{keys}user: '7'")
        assert (task(manager).networks[0].aliases, task(manager).container.host_namespaces) == (("front", "web"), ())
        assert warnings(manager) == ["shop_web runs without ipc: host, which was ignored when it was deployed"]
        await apply(manager, f"{keys}user: '7'\nx-stackd: {{confirm: [ipc]}}")
        assert (task(manager).container.host_namespaces, warnings(manager)) == (("ipc",), [])
        assert not (await apply(manager, f"{keys}user: '7'")).changed

    play(story)


def test_compose_key_added_to_a_deployed_service_takes_effect_at_once():
    async def story(manager):
        await manager.apply(as_read_before("ports: ['80:80']"))
        await apply(manager, "ports: ['80:80']")
        await apply(manager, "ports: ['80:80']\nnetwork_mode: host")
        assert ([one.network for one in task(manager).networks], task(manager).ports) == (["host"], ())

    play(story)


def test_unsupported_key_is_refused_for_a_new_service_in_apply_and_plan():
    async def story(manager):
        with pytest.raises(Refused, match="network_mode: service:vpn is not supported"):
            await apply(manager, "network_mode: service:vpn")
        (violation,) = (await manager.plan(shop("network_mode: service:vpn").spec)).violations
        assert (violation.key, manager.view.service_named("shop_web")) == ("services.web.network_mode", None)

    play(story)


@pytest.mark.parametrize("key", ["network_mode: host", "pid: host", "ipc: host", "uts: host", "gpus: all"])
def test_compose_keys_that_give_host_access_are_checked_against_the_allowlist(key):
    async def story(manager):
        repository = Repository(manager)
        await repository.follow()
        await manager.submit(PutSource(source=replace(manager.view.sources["main"], allowed=("/srv",)), principal=SYSTEM))
        repository.commit = SourceSnapshot(label="one", stacks=(shop(key),))
        with pytest.raises(StackdError, match=r"skipped stack shop: .* not allowed"):
            await repository.poll()

    play(story)


def test_fixed_address_is_reserved_and_passes_to_the_next_task_in_an_update():
    async def story(manager):
        for user in ("1", "2"):
            await apply(manager, f"{FIXED}\nuser: '{user}'", SUBNET)
            await manager.settle()
            assert manager.running_tasks() == 1
            (current,) = (one for one in manager.tasks() if one.spec == manager.service().spec)
            assert current.attachments[0].v4 == "10.9.0.2/24"
        assert "10.9.0.4" in repr(manager.view.endpoints[manager.service().id])

    play(story)
