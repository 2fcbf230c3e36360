"""Tests of the validation that all entry points share, on a live manager in virtual time."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.api.control.docker_api import WRITE_DOCKER, DockerRequest
from stackd.api.control.service import STATUS, UPDATE, UpdateRequest
from stackd.api.rpc import codec
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import pairs
from stackd.engine.admit.inputs import RaiseLevel, Rejected, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.spec.stack import ContainerSpec, NetworkSpec, ServiceSettings, ServiceSpec, StackSpec, TaskSpec
from stackd.spec.validation import VXLAN_OPTION
from tests.support.builders.live_manager import ANN, NODE, LiveManager, play
from tests.support.builders.spec import load, problem_of, service_file
from tests.unit.manager.control.docker_api_support import docker_request

TOO_LARGE = ["80800", "8" * 21, pytest.param("8" * 4301, id="long")]


def caddy(port: str) -> dict[str, str]:
    return {"caddy": "a.test", "caddy.reverse_proxy": f"{{{{upstreams {port}}}}}"}


def traefik(port: str) -> dict[str, str]:
    return {"traefik.http.routers.r.rule": "Host(`a.test`)", "traefik.http.services.r.loadbalancer.server.Port": port}


def shop(labels: dict[str, str], *, replicas: int = 1, vxlan_id: str = "") -> StackSpec:
    settings = ServiceSettings(labels=pairs(labels), replicas=replicas)
    service = ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a:1")), settings=settings)
    networks = (NetworkSpec(name="shop_net", driver_options=((VXLAN_OPTION, vxlan_id),)),) if vxlan_id else ()
    return StackSpec(name="shop", services=(service,), networks=networks)


@pytest.mark.parametrize("port", TOO_LARGE)
@pytest.mark.parametrize("labels", [caddy, traefik])
def test_deployment_with_a_label_port_out_of_range_is_refused(labels: Any, port: str) -> None:
    async def story(live: LiveManager) -> None:
        with pytest.raises(Refused, match="must be between 1 and 65535"):
            await live.apply(shop(labels(port)))
        assert isinstance(await live.deploy_from_source(shop(labels(port))), Rejected)
        assert not live.view.stacks

    play(story)


@pytest.mark.parametrize("labels", [traefik("0"), traefik("-1"), traefik("99999") | {"traefik.enable": "false"}])
def test_deployment_with_a_placeholder_port_in_a_label_is_accepted(labels: dict[str, str]) -> None:
    assert play(lambda live: live.apply(shop(labels))).changed


@pytest.mark.parametrize("vxlan_id", ["0", "16777216", "9" * 20, "x"])
def test_vxlan_id_out_of_range_is_refused_in_stack_deployments_and_the_docker_api(vxlan_id: str) -> None:
    async def story(live: LiveManager) -> None:
        with pytest.raises(Refused, match="VXLAN ID must be between 1 and 16777215"):
            await live.apply(shop({}, vxlan_id=vxlan_id))
        body = {"Name": "net", "Options": {VXLAN_OPTION: vxlan_id}}
        assert (await docker_request(live, "POST", "networks/create", body))[0] == 400
        assert not live.view.networks

    play(story)


@pytest.mark.parametrize("number", TOO_LARGE)
def test_stack_stored_with_invalid_values_still_deploys_and_warns(number: str, monkeypatch: pytest.MonkeyPatch) -> None:
    vxlan_id = number * 2

    async def story(live: LiveManager) -> None:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr("stackd.engine.admit.admission.validate", lambda view, given: None)
            await live.apply(shop(caddy(number), vxlan_id=vxlan_id))
        await live.submit(UpdateNode(id=NODE, principal=ANN.principal, labels=((ENTRY_LABEL, "80:443"),)))
        assert (await live.apply(shop(caddy(number), replicas=2, vxlan_id=vxlan_id))).changed
        assert b"caddy.reverse_proxy" in codec.encode(await live.calls.call(STATUS, Empty(), ANN))
        assert (await live.apply(shop(caddy("80")))).changed

    play(story)


@pytest.mark.parametrize(
    "change",
    [
        {"Labels": {"com.docker.stack.namespace": "../A b"}},
        {"Labels": {"com.docker.stack.namespace": "a\n"}},
        {"Labels": caddy("80800")},
        {"Name": "a" * 60 + "!"},
        {"UpdateConfig": {"Delay": 2**64}},
        {"UpdateConfig": {"Delay": 2**63}},
        {"TaskTemplate": {"ContainerSpec": {"Image": "a:1"}, "RestartPolicy": {"Delay": -1}}},
        {"TaskTemplate": {"ContainerSpec": {"Image": "a:1", "OomScoreAdj": 1001}}},
    ],
)
def test_docker_service_create_with_an_invalid_value_gets_400_and_writes_nothing(change: dict[str, Any]) -> None:
    async def story(live: LiveManager) -> None:
        version = live.view.version
        body = {"Name": "hello", "TaskTemplate": {"ContainerSpec": {"Image": "a:1"}}} | change
        assert (await docker_request(live, "POST", "services/create", body))[0] == 400
        assert live.view.version == version

    play(story)


@pytest.mark.parametrize("depth", [600, 100_000])
def test_docker_request_with_deep_json_gets_400(depth: int) -> None:
    request = DockerRequest(method="POST", path=("services", "create"), body=b'{"a":%s%s}' % (b"[" * depth, b"]" * depth))
    assert play(lambda live: live.calls.call(WRITE_DOCKER, request, ANN)).status == 400


def test_rpc_with_a_number_out_of_range_is_refused() -> None:
    async def story(live: LiveManager) -> None:
        await live.apply(shop({}))
        with pytest.raises(Refused, match=r"update\.parallelism must be between 0"):
            await live.calls.call(UPDATE, UpdateRequest(name="shop_web", parallelism=-1), ANN)
        with pytest.raises(Refused, match="invalid stack name"):
            await live.apply(msgspec.structs.replace(shop({}), name="../a"))
        (reply,) = await live.submit(UpdateNode(id=NODE, principal=ANN.principal, labels=((ENTRY_LABEL, "80:70000"),)))
        assert isinstance(reply, Rejected)

    play(story)


def test_cluster_update_with_docker_settings_that_are_not_json_is_refused() -> None:
    update = UpdateCluster(principal=ANN.principal, docker_settings="{")
    _, reply = play(lambda live: live.submit(RaiseLevel(level=FEATURE_LEVEL), update))
    assert isinstance(reply, Rejected)
    assert reply.code == "spec.value.form"


def test_stack_file_reports_a_label_port_out_of_range_at_its_line() -> None:
    def file(port: str) -> str:
        return service_file(f'labels:\n  caddy: a.test\n  caddy.reverse_proxy: "{{{{upstreams {port}}}}}"')

    (warning,) = load(file("80800")).warnings
    for problem in (warning, problem_of(file("8" * 21))):
        assert problem.position is not None
        assert (problem.code, problem.position.line) == ("spec.value.range", 6)
