"""Tests that a stack file generated from Compose containers has their settings, without the image's defaults."""

from __future__ import annotations

from typing import Any

from stackd.takeover.compose import import_project
from stackd.takeover.container_types import Engine
from stackd.takeover.result import ImportedStack
from stackd.takeover.swarm_types import decode_response

IMAGE = {"Id": "sha256:1", "Config": {"Env": ["PATH=/bin"], "Cmd": ["serve"], "Entrypoint": None, "WorkingDir": "/app"}}


def a_container(service: str, number: int = 1, *, running: bool = True, host: Any = None, **config: Any) -> dict[str, Any]:
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": service}
    return {
        "Id": f"{service}{number}".ljust(64, "0"),
        "Name": f"/shop-{service}-{number}",
        "Image": "sha256:1",
        "State": {"Running": running},
        "Config": {"Image": "shop/app:1", **IMAGE["Config"], "Labels": labels, **config},  # type: ignore[dict-item]
        "HostConfig": host or {},
        "Mounts": [],
        "NetworkSettings": {"Networks": {"shop_default": {"Aliases": [service, f"shop-{service}-{number}"]}}},
    }


def found(*containers: dict[str, Any]) -> ImportedStack:
    own = {"com.docker.compose.project": "shop", "com.docker.compose.network": "default"}
    raw = {"containers": list(containers), "images": [IMAGE], "networks": {"shop_default": own, "bridge": None}}
    return import_project(decode_response(raw, Engine), "shop")


def test_imported_container_with_default_settings_has_only_an_image() -> None:
    assert found(a_container("web")).document == {"services": {"web": {"image": "shop/app:1"}}}


def test_containers_of_one_compose_service_are_imported_as_replicas() -> None:
    (web,) = found(a_container("web"), a_container("web", 2)).document["services"].values()
    assert web["deploy"] == {"replicas": 2}


def test_exited_container_is_skipped_with_a_note() -> None:
    stack = found(a_container("web"), a_container("migrate", running=False))
    assert list(stack.document["services"]) == ["web"]
    assert [note.subject for note in stack.notes] == ["service migrate"]


def test_imported_custom_entrypoint_also_writes_the_command() -> None:
    """Docker clears the image's command when the entrypoint is overridden."""
    (web,) = found(a_container("web", Entrypoint=["sh", "-c"])).document["services"].values()
    assert (web["entrypoint"], web["command"]) == (["sh", "-c"], ["serve"])


def test_imported_ports_use_short_syntax_and_merge_ipv4_and_ipv6_bindings() -> None:
    bindings = {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}]}
    bindings |= {"53/udp": [{"HostIp": "127.0.0.1", "HostPort": "53"}]}
    (web,) = found(a_container("web", host={"PortBindings": bindings})).document["services"].values()
    assert web["ports"] == ["127.0.0.1:53:53/udp", "8080:80"]
