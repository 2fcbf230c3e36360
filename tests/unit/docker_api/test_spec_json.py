"""Tests of service spec conversion to and from Docker's JSON, and of merging updates."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.base.errors import StackdError
from stackd.docker_api.spec_format import with_defaults
from stackd.docker_api.spec_from_json import parse_network_spec, parse_service_spec
from stackd.docker_api.spec_merge import merge_spec
from stackd.docker_api.spec_to_json import service_spec
from stackd.docker_api.validation import validation_errors
from stackd.http.messages import HttpError
from stackd.spec.stack import CONTAINER, ContainerSpec, Device, Mount, MountType, Pool, ServiceSettings, TaskSpec
from tests.unit.docker_api.spec_json_support import VIEW, WEB, shown, with_container


def test_full_service_spec_round_trips_through_docker_json() -> None:
    assert shown(parse_service_spec(VIEW, WEB)) == WEB


@pytest.mark.parametrize(
    "mode",
    [
        {"Global": {}},
        {"GlobalJob": {}},
        {"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 4}},
        {"ReplicatedJob": {"MaxConcurrent": 4, "TotalCompletions": 4}},
    ],
)
def test_service_modes_round_trip_through_docker_json(mode: dict[str, Any]) -> None:
    assert shown(parse_service_spec(VIEW, {**WEB, "Mode": mode}))["Mode"] == mode


def test_task_template_networks_override_the_top_level_networks() -> None:
    def joined(data: dict[str, Any]) -> list[str]:
        return [one.network for one in parse_service_spec(VIEW, data).spec.networks]

    old = {**with_container(), "Networks": [{"Target": "host"}]}
    assert joined(old) == ["host"]
    for networks, found in ((None, ["host"]), ([], []), ([{"Target": "bridge"}], ["bridge"])):
        assert joined({**old, "TaskTemplate": {**old["TaskTemplate"], "Networks": networks}}) == found


def test_validation_reports_each_invalid_value_in_a_service_spec() -> None:
    health = {"Test": ["CMD", "x"], "Interval": 5}
    twice = [{"Type": "volume", "Target": "/a"}, {"Type": "tmpfs", "Target": "/a"}]
    data = with_container(Mounts=twice, Healthcheck=health)
    data["TaskTemplate"]["Resources"] = {"Limits": {"NanoCPUs": 1, "MemoryBytes": 1024}}
    ports = [{"TargetPort": target, "PublishedPort": 80} for target in (1, 2)]
    found = validation_errors(parse_service_spec(VIEW, {**data, "EndpointSpec": {"Ports": ports}}).spec)
    assert [sentence.split("Spec: ")[-1].partition(":")[0] for sentence in found] == [
        "duplicate published ports provided",
        "duplicate mount point",
        "invalid cpu value 1e-09",
        "invalid memory value 1024",
        "Interval in HealthConfig cannot be less than 1ms",
    ]
    assert validation_errors(parse_service_spec(VIEW, with_container()).spec) == ()


def test_service_spec_field_names_are_case_insensitive() -> None:
    data = {**with_container(env=["A=1"], Labels={"Key": "Value"}), "mode": {"replicated": {"replicas": 3}}}
    wanted = parse_service_spec(VIEW, data)
    assert (wanted.settings.replicas, wanted.spec.container.env) == (3, ("A=1",))
    assert wanted.spec.container.labels == (("Key", "Value"),)


def test_service_from_a_docker_client_keeps_swarms_defaults_and_not_those_of_stack_files() -> None:
    labels = {"traefik.http.routers.a.rule": "Host(`a.example.com`)", "traefik.http.services.a.loadbalancer.server.port": "80"}
    wanted = parse_service_spec(VIEW, {**with_container(Healthcheck={"Test": ["CMD", "check"]}), "Labels": labels})
    settings = wanted.settings
    assert (settings.update.order, settings.rollback.order, settings.update.failure_action) == (
        "stop-first",
        "stop-first",
        "pause",
    )
    assert msgspec.structs.replace(settings, labels=()) == ServiceSettings()
    assert wanted.spec.container.healthcheck.start_interval_ns == 0


def test_omitted_service_spec_fields_get_their_defaults() -> None:
    wanted = parse_service_spec(VIEW, with_container(Env=None))
    assert parse_service_spec(VIEW, with_defaults(shown(wanted))) == wanted
    assert (wanted.settings.replicas, wanted.spec) == (
        1,
        TaskSpec(container=ContainerSpec(image="busybox:1"), executor=CONTAINER),
    )


@pytest.mark.parametrize(
    "told",
    [
        {},
        with_container(Image="Not An Image"),
        with_container(Image=7),
        with_container(Mounts=[{"Type": "bind", "Source": "a", "Target": "/a"}]),
        with_container(Mounts=[{"Type": "floppy", "Target": "/a"}]),
        with_container(Secrets=[{"SecretID": "x", "SecretName": "x", "File": {"Name": "x"}}]),
        with_container(Privileges={"Seccomp": {"Mode": "loose"}}),
        with_container(Privileges={"AppArmor": {"Mode": "loose"}}),
        {**WEB, "Mode": {"Global": {}, "Replicated": {"Replicas": 1}}},
        {**WEB, "Name": "no name"},
        {**WEB, "Mode": {"Replicated": {"Replicas": -1}}},
        {**WEB, "EndpointSpec": {"Ports": [{"TargetPort": 70000}]}},
        {**WEB, "UpdateConfig": {"Order": "sideways"}},
        {**WEB, "TaskTemplate": {**WEB["TaskTemplate"], "Placement": {"Constraints": ["node.role"]}}},
        {**WEB, "TaskTemplate": {**WEB["TaskTemplate"], "Networks": [{"Target": "nowhere"}]}},
    ],
)
def test_invalid_service_specs_are_rejected(told: dict[str, Any]) -> None:
    with pytest.raises((HttpError, StackdError)):
        parse_service_spec(VIEW, told)


def test_service_update_keeps_settings_that_docker_json_cannot_express() -> None:
    web = parse_service_spec(VIEW, WEB)
    mounts = (msgspec.structs.replace(web.spec.container.mounts[0], content="abc"), *web.spec.container.mounts[1:])
    container = msgspec.structs.replace(web.spec.container, devices=(Device(source="/dev/fuse", target="/f"),), mounts=mounts)
    stored = msgspec.structs.replace(web.spec, container=container, fence=True)
    before = parse_service_spec(VIEW, service_spec(VIEW, "shop_web", "shop", stored, web.settings)).spec
    more = Mount(type=MountType.TMPFS, target="/more")
    sent = msgspec.structs.replace(
        before, container=msgspec.structs.replace(before.container, image="busybox:2", mounts=(*before.container.mounts, more))
    )
    changed = merge_spec(stored, before, sent)
    assert changed == msgspec.structs.replace(
        stored, container=msgspec.structs.replace(container, image="busybox:2", mounts=(*mounts, more))
    )
    assert merge_spec(stored, before, before) is stored


def test_network_spec_is_parsed_with_its_address_pools_and_stack() -> None:
    data = {
        "Name": "shop_front",
        "Driver": "overlay",
        "Attachable": True,
        "IPAM": {"Driver": "default", "Config": [{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1"}]},
        "Labels": {"com.docker.stack.namespace": "shop", "a": "b"},
    }
    spec, stack = parse_network_spec(data)
    assert (stack, spec.labels, spec.attachable) == ("shop", (("a", "b"),), True)
    assert spec.pools == (Pool(subnet="10.9.0.0/24", gateway="10.9.0.1"),)
    with pytest.raises(HttpError):
        parse_network_spec({**data, "ConfigOnly": True})
