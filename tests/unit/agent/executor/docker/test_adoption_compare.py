"""Comparison of an existing container with a task spec, by effective settings."""

from __future__ import annotations

import copy
from typing import Any

import pytest

from stackd.agent.executor.docker.adoption.compare import differences
from stackd.agent.executor.docker.engine.container_config import create_body
from stackd.spec.stack import Healthcheck, Mount, MountType, Port, Resources
from tests.support.builders.docker import a_context

IMAGE = {"Id": "sha256:1", "Config": {"Env": ["PATH=/bin"], "Cmd": ["serve"], "Entrypoint": None, "Labels": {"by": "them"}}}


def a_container(**config: Any) -> dict[str, Any]:
    """Return inspect data for a container that Compose created from the image with default settings."""
    labels = {"by": "them", "com.docker.compose.service": "web"}
    defaults = {"Env": ["PATH=/bin"], "Cmd": ["serve"], "Entrypoint": None, "Hostname": "0123456789ab", "Labels": labels}
    host = {
        "NetworkMode": "shop_default",
        "ShmSize": 67108864,
        "PidsLimit": None,
        "LogConfig": {"Type": "json-file", "Config": {}},
    }
    return {"Image": "sha256:1", "Config": {**defaults, **config}, "HostConfig": host, "Mounts": []}


def compared(container: dict[str, Any], *, task: dict[str, Any] | None = None, **spec: Any) -> tuple[str, ...]:
    context = a_context(spec.pop("command", None), task=task, **spec)
    return differences(create_body(context, "d", ()), container, IMAGE)


def test_container_comparison_treats_image_defaults_as_specified() -> None:
    assert compared(a_container()) == ()
    assert compared(a_container(), env=("PATH=/bin",), command=("serve",)) == ()


def test_running_container_needs_no_replacement_for_the_pace_of_its_first_checks() -> None:
    check = Healthcheck(test=("CMD", "true"), start_period_ns=10**10, start_interval_ns=10**8)
    assert compared(a_container(Healthcheck={"Test": ["CMD", "true"]}), healthcheck=check) == ()


def test_container_comparison_reports_only_the_image_if_that_differs() -> None:
    assert compared(a_container() | {"Image": "sha256:2"}) == ("image",)


@pytest.mark.parametrize(
    ("spec", "keys"),
    [
        ({"env": ("ROOM=1",)}, ("environment.ROOM",)),
        ({"command": ("serve", "-v")}, ("command",)),
        ({"entrypoint": ("sh",)}, ("entrypoint", "command")),
        ({"privileged": True}, ("privileged",)),
        ({"labels": (("team", "a"),)}, ("labels",)),
        ({"user": "nobody", "read_only": True}, ("user", "read_only")),
        ({"healthcheck": Healthcheck(test=("CMD", "true"))}, ("healthcheck",)),
        ({"mounts": (Mount(type=MountType.VOLUME, source="shop_data", target="/data"),)}, ("volumes",)),
        ({"task": {"ports": (Port(target=80, published=8080),)}}, ("ports",)),
        ({"task": {"limits": Resources(memory_bytes=1 << 20)}}, ("deploy.resources.limits.memory",)),
    ],
)
def test_container_comparison_names_each_difference_by_its_stack_file_key(spec: dict[str, Any], keys: tuple[str, ...]) -> None:
    assert compared(a_container(), **spec) == keys


def test_container_comparison_normalizes_ports_and_volumes() -> None:
    container = copy.deepcopy(a_container())
    container["HostConfig"]["PortBindings"] = {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}
    container["Mounts"] = [
        {"Type": "volume", "Name": "shop_data", "Source": "/var/lib/docker/x", "Destination": "/data", "RW": True},
        {"Type": "bind", "Source": "/srv/html", "Destination": "/html", "RW": False},
        {"Type": "volume", "Name": "f" * 64, "Source": "/var/lib/docker/y", "Destination": "/of-the-image", "RW": True},
    ]
    mounts = (
        Mount(type=MountType.VOLUME, source="shop_data", target="/data"),
        Mount(type=MountType.BIND, source="/srv/html", target="/html", read_only=True, create_host_path=True),
    )
    assert compared(container, mounts=mounts, task={"ports": (Port(target=80, published=8080),)}) == ()
