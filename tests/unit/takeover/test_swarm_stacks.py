"""Tests of the stack files and notes generated from Swarm services."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from stackd.takeover.result import ImportedStack
from stackd.takeover.swarm import import_stacks
from stackd.takeover.swarm_types import Swarm, decode_response

DIGEST = "sha256:" + "ab" * 32


def a_service(
    name: str, stack: str = "shop", *, image: str = "nginx:1", declared: str = "", **container: Any
) -> dict[str, Any]:
    """Return a service as `docker service inspect` shows it. `declared` is the image named in the original stack file."""
    labels = (
        {"com.docker.stack.namespace": stack, "com.docker.stack.image": declared or image.partition("@")[0]} if stack else None
    )
    task = {"ContainerSpec": {"Image": image, "Env": None, **container}, "Placement": None}
    return {"ID": name, "Spec": {"Name": name, "Labels": labels, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 1}}}}


def found(*services: dict[str, Any], **more: Any) -> dict[str, ImportedStack]:
    return {stack.name: stack for stack in import_stacks(decode_response({"services": list(services), **more}, Swarm))}


def notes(stack: ImportedStack) -> dict[str, str]:
    return {note.subject: note.message for note in stack.notes}


def test_imported_service_with_default_settings_has_only_an_image() -> None:
    assert found(a_service("shop_web"))["shop"].document == {"services": {"web": {"image": "nginx:1"}}}


def test_import_keeps_the_image_tag_and_notes_the_digest() -> None:
    stack = found(a_service("shop_web", image=f"nginx:1@{DIGEST}"))["shop"]
    assert stack.document["services"]["web"]["image"] == "nginx:1"
    assert stack.notes[0].hint.endswith(f"image: nginx:1@{DIGEST}")


def test_import_uses_the_running_image_if_it_differs_from_the_one_in_the_original_stack_file() -> None:
    stack = found(a_service("shop_web", image="nginx:2", declared="nginx:1"))["shop"]
    assert stack.document["services"]["web"]["image"] == "nginx:2"
    assert "its stack file specified nginx:1" in notes(stack)["service shop_web"]


def test_swarm_services_without_a_stack_are_imported_into_one_catch_all_stack() -> None:
    stack = found(a_service("shop_web"), a_service("cron", stack=""))["loose"]
    assert list(stack.document["services"]) == ["cron"]
    assert "stack loose" in notes(stack)


def test_import_from_swarm_tells_the_user_which_host_holds_the_data_of_a_volume() -> None:
    mount = {"Type": "volume", "Source": "shop_data", "Target": "/data", "VolumeOptions": {"Labels": None}}
    stack = found(a_service("shop_db", Mounts=[mount]), places={"shop_db": ["w1"]})["shop"]
    assert notes(stack)["volume shop_data"] == "its data is on w1"


def test_import_writes_a_secret_value_only_if_requested() -> None:
    use = {"SecretID": "1", "SecretName": "shop_pw", "File": {"Name": "pw", "UID": "0", "GID": "0", "Mode": 292}}
    swarm = decode_response({"services": [a_service("shop_db", Secrets=[use])]}, Swarm)
    for values, files, words in (
        (None, {}, "Docker's API does not expose its value"),
        ({}, {}, "no task on this host has its value; run the import on a host where its service runs"),
        (
            {"shop_pw": b"geheim"},
            {"secrets/pw": b"geheim", "secrets/.gitignore": b"*\n"},
            "its value is in secrets/pw, in plain text",
        ),
    ):
        (stack,) = import_stacks(replace(swarm, values=values))
        assert (stack.files, notes(stack)["secret shop_pw"]) == (files, words)
        assert stack.document["secrets"]["pw"] == {"external": True, "name": "shop_pw"}


def test_import_skips_a_plugin_service_with_a_note() -> None:
    plugin = a_service("shop_driver")
    plugin["Spec"]["TaskTemplate"] = {"Runtime": "plugin", "PluginSpec": {}}
    stack = found(plugin, a_service("shop_web"))["shop"]
    assert list(stack.document["services"]) == ["web"]
    assert "service shop_driver" in notes(stack)
