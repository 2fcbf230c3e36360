"""Tests of Docker's options in `stackd service create` and `update`: the requests, and the generated stack file."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.api.control.docker_api import READ_DOCKER, WRITE_DOCKER, DockerRequest, DockerResponse
from stackd.api.control.service import ApplyRequest, ApplyResponse
from stackd.cli.commands.services.option_table import apply_options
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_service

SPEC: dict[str, Any] = {
    "Name": "web",
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "nginx:1",
            "Env": ["A=1", "B=2"],
            "Mounts": [{"Type": "volume", "Source": "old", "Target": "/data"}],
            "Hosts": ["10.0.0.7 db"],
        },
        "Placement": {"Constraints": ["node.role==worker"]},
        "Networks": [{"Target": "front"}],
    },
    "Labels": {"tier": "front"},
    "Mode": {"Replicated": {"Replicas": 3}},
    "UpdateConfig": {"Parallelism": 1},
    "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}]},
}


def created(stackd: CliRunner, *options: str) -> Any:
    """Run `service create` with the given options, and return the service spec that it deploys."""
    stackd.control.apply_response = ApplyResponse(revision="r1", changed=True, services=("web",), submissions=(5,))
    stackd.control.service_list = (a_service("web"),)
    ended = stackd("service", "create", "--detach", "--name", "web", *options)
    assert (ended.code, ended.out) == (0, "web\n"), ended.err
    (request,) = [one for one in stackd.control.requests if isinstance(one, ApplyRequest)]
    assert request.alone
    (stack,) = request.stacks
    (service,) = stack.services
    assert (stack.name, service.name) == ("web", "web")
    return service


def test_service_create_builds_the_spec_from_its_options(stackd: CliRunner) -> None:
    stackd.environment["HERE"] = "yes"
    options = "--replicas 2 -e A=1 -e HERE -e GONE -p 8080:80 --limit-cpu 0.5 --update-delay 10s --tty=true --read-only=false"
    service = created(stackd, *options.split(), "nginx:1", "sh", "-c", "echo $HOME")
    container = service.task.container
    assert (container.image, container.command, container.env) == ("nginx:1", ("sh", "-c", "echo $HOME"), ("A=1", "HERE=yes"))
    assert (container.tty, container.read_only, service.task.executor) == (True, False, "container")
    assert (service.settings.replicas, service.settings.update.parallelism) == (2, 1)
    assert (service.settings.update.delay_ns, service.task.limits.nano_cpus) == (10 * 10**9, 5 * 10**8)
    assert [(port.published, port.target) for port in service.task.ports] == [(8080, 80)]


@pytest.mark.parametrize(
    ("options", "key", "value"),
    [
        (("--mount", "type=tmpfs,target=/t,tmpfs-size=1m"), "container.mounts.0.size_bytes", 1 << 20),
        (("--mount", "type=bind,source=/a,target=/b,ro"), "container.mounts.0.read_only", True),
        (("--mount", "source=data,target=/b,volume-driver=nfs"), "container.mounts.0.driver", "nfs"),
        (("--network", "name=front,alias=www"), "networks.0.aliases", ["web", "www"]),
        (("--config", "source=page,target=/page,mode=0400"), "container.configs.0.mode", 0o400),
        (("--secret", "key"), "container.secrets.0.target", "/run/secrets/key"),
        (("--placement-pref", "spread=node.labels.zone"), "placement.spread.0", "node.labels.zone"),
        (("--ulimit", "nofile=10:20"), "container.ulimits.0.hard", 20),
        (("--generic-resource", "gpu=2"), "reservations.generic.0.amount", 2),
        (("--add-host", "db:10.0.0.7"), "container.hosts.0", "10.0.0.7 db"),
        (("--cap-drop", "chown"), "container.cap_drop.0", "CAP_CHOWN"),
        (("--no-healthcheck",), "container.healthcheck.test.0", "NONE"),
        (("--health-cmd", "true", "--health-interval", "5s"), "container.healthcheck.interval_ns", 5 * 10**9),
        (("--restart-condition", "none"), "restart.condition", "none"),
        (("--entrypoint", "sh -c"), "container.entrypoint.1", "-c"),
        (("--log-driver", "none", "--log-opt", "a=b"), "log.options.0.1", "b"),
        (("--stop-grace-period", "1m"), "container.stop_grace_ns", 60 * 10**9),
    ],
)
def test_service_create_maps_each_option_to_its_task_spec_field(
    stackd: CliRunner, options: tuple[str, ...], key: str, value: object
) -> None:
    current: Any = created(stackd, *options, "nginx").task
    for part in key.split("."):
        current = current[int(part)] if part.isdecimal() else getattr(current, part)
    assert (list(current) if isinstance(current, tuple) else current) == value


@pytest.mark.parametrize(
    "options",
    [
        ("-p", "80:99999"),
        ("-p", "127.0.0.1:80:80"),
        ("--mount", "type=bind,source=a,target=/a"),
        ("--mount", "target=/a,bogus=1"),
        ("--ulimit", "nofile"),
        ("--mode", "global", "--replicas", "2"),
        ("--with-registry-auth",),
        ("--limit-memory", "much"),
    ],
)
def test_service_create_with_an_invalid_option_is_a_usage_error(stackd: CliRunner, options: tuple[str, ...]) -> None:
    assert stackd("service", "create", *options, "nginx").code == 64
    assert stackd.control.requests == []


def test_service_create_print_stack_prints_the_file_without_deploying(stackd: CliRunner) -> None:
    ended = stackd("service", "create", "--print-stack", "-p", "8080:80", "registry.example.org/shop/web:1", "echo", "$HOME")
    assert ended.out == (
        "name: web\nservices:\n  web:\n    image: registry.example.org/shop/web:1\n    command:\n      - echo\n"
        '      - "$$HOME"\n    ports:\n      - "8080:80"\n'
    )
    assert stackd.control.requests == []


def routed(stackd: CliRunner, *options: str) -> Any:
    rule = "traefik.http.routers.web.rule=Host(`shop.example.org`)"
    port = "traefik.http.services.web.loadbalancer.server.port=80"
    return created(stackd, "--label", rule, "--label", port, "--health-cmd", "check", *options, "web:1")


def test_service_create_gets_the_defaults_of_stack_files(stackd: CliRunner) -> None:
    service = routed(stackd)
    update = service.settings.update
    assert (update.order, update.failure_action, service.task.executor) == ("start-first", "rollback", "container")


def test_service_create_obeys_the_options_that_ask_for_swarms_defaults(stackd: CliRunner) -> None:
    options = ("--update-order", "stop-first", "--update-failure-action", "pause", "--restart-delay", "5s")
    service = routed(stackd, *options, "--health-start-period", "0s")
    settings = service.settings
    assert (settings.update.order, settings.update.failure_action, settings.on_failure) == ("stop-first", "pause", "keep")
    assert (settings.max_restart_delay_ns, service.task.container.healthcheck.start_period_ns) == (0, 0)
    assert not settings.restarts_at_once


def test_service_create_obeys_the_order_of_rollbacks(stackd: CliRunner) -> None:
    assert routed(stackd, "--rollback-order", "stop-first").settings.rollback.order == "stop-first"


def test_service_update_sends_docker_options_through_the_docker_api(stackd: CliRunner) -> None:
    stackd.control.service_list = (a_service("web"),)
    job = {**SPEC, "Mode": {"ReplicatedJob": {"TotalCompletions": 4, "MaxConcurrent": 4}}}
    networks = [{"Id": "n1", "Name": "front"}]
    sent: list[DockerRequest] = []

    def read(request: DockerRequest) -> DockerResponse:
        told = networks if request.path == ("networks",) else {"ID": "s1", "Version": {"Index": 7}, "Spec": job}
        return DockerResponse(status=200, body=msgspec.json.encode(told))

    def write(request: DockerRequest) -> DockerResponse:
        sent.append(request)
        return DockerResponse(status=200 if len(sent) == 1 else 400, body=b'{"message":"no"}')

    stackd.control.handlers |= {READ_DOCKER: read, WRITE_DOCKER: write}
    options = ("--max-concurrent", "2", "--args", "echo a", "--log-opt", "a=b", "--no-resolve-image", "--detach")
    assert stackd("service", "update", "web", *options).code == 0
    spec = msgspec.json.decode(sent[0].body)
    assert (sent[0].path, sent[0].query, sent[0].as_written) == (("services", "s1", "update"), {"version": "7"}, True)
    assert spec["Mode"]["ReplicatedJob"] == {"TotalCompletions": 4, "MaxConcurrent": 2}
    assert spec["TaskTemplate"]["ContainerSpec"]["Args"] == ["echo", "a"]
    refused = stackd("service", "update", "web", "--user", "33")
    assert (refused.code, refused.err) == (3, "error[service.refused]: no\n")


def test_service_update_options_add_replace_and_remove_list_entries_in_the_spec() -> None:
    said = {
        "env_add": ("A=9", "C=3"),
        "env_rm": ("B",),
        "mount_add": ("source=new,target=/data",),
        "publish_add": ("8081:80",),
        "network_rm": ("front",),
        "host_rm": ("db:10.0.0.7",),
        "label_add": ("a=b",),
        "label_rm": ("tier",),
        "constraint_rm": ("node.role==worker",),
        "update_parallelism": "0",
    }
    changed = apply_options(SPEC, said)
    container = changed["TaskTemplate"]["ContainerSpec"]
    assert (container["Env"], container["Hosts"]) == (["A=9", "C=3"], [])
    assert [mount["Source"] for mount in container["Mounts"]] == ["new"]
    assert [port["PublishedPort"] for port in changed["EndpointSpec"]["Ports"]] == [8080, 8081]
    assert (changed["TaskTemplate"]["Networks"], changed["TaskTemplate"]["Placement"]["Constraints"]) == ([], [])
    assert (changed["Labels"], changed["UpdateConfig"]) == ({"a": "b"}, {"Parallelism": 0})
    assert apply_options(changed, {"publish_rm": ("80",)})["EndpointSpec"]["Ports"] == []
    assert apply_options(SPEC, {}) == SPEC
