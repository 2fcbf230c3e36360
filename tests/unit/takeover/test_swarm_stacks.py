"""What an import says of a swarm's stacks beside their files: each thing with its next step."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from stackd.takeover.answers import Swarm, understood
from stackd.takeover.found import FoundStack
from stackd.takeover.swarm import stacks_of

DIGEST = "sha256:" + "ab" * 32


def a_service(name: str, stack: str = "shop", *, image: str = "nginx:1", said: str = "", **container: Any) -> dict[str, Any]:
    """As `docker service inspect` tells it; `said` is the image that the stack's file names."""
    labels = {"com.docker.stack.namespace": stack, "com.docker.stack.image": said or image.partition("@")[0]} if stack else None
    task = {"ContainerSpec": {"Image": image, "Env": None, **container}, "Placement": None}
    return {"ID": name, "Spec": {"Name": name, "Labels": labels, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 1}}}}


def found(*services: dict[str, Any], **more: Any) -> dict[str, FoundStack]:
    return {stack.name: stack for stack in stacks_of(understood({"services": list(services), **more}, Swarm))}


def notes(stack: FoundStack) -> dict[str, str]:
    return {note.subject: note.message for note in stack.notes}


def test_a_plain_service_is_its_image() -> None:
    assert found(a_service("shop_web"))["shop"].document == {"services": {"web": {"image": "nginx:1"}}}


def test_a_digest_is_named_and_the_file_keeps_the_tag() -> None:
    stack = found(a_service("shop_web", image=f"nginx:1@{DIGEST}"))["shop"]
    assert stack.document["services"]["web"]["image"] == "nginx:1"
    assert stack.notes[0].hint.endswith(f"image: nginx:1@{DIGEST}")


def test_an_image_that_was_changed_by_hand_is_the_one_that_runs() -> None:
    stack = found(a_service("shop_web", image="nginx:2", said="nginx:1"))["shop"]
    assert stack.document["services"]["web"]["image"] == "nginx:2"
    assert "its stack file said nginx:1" in notes(stack)["service shop_web"]


def test_services_without_a_stack_get_one_of_their_own() -> None:
    stack = found(a_service("shop_web"), a_service("cron", stack=""))["loose"]
    assert list(stack.document["services"]) == ["cron"]
    assert "stack loose" in notes(stack)


def test_the_host_that_has_the_data_is_named() -> None:
    mount = {"Type": "volume", "Source": "shop_data", "Target": "/data", "VolumeOptions": {"Labels": None}}
    stack = found(a_service("shop_db", Mounts=[mount]), places={"shop_db": ["w1"]})["shop"]
    assert notes(stack)["volume shop_data"] == "its data is on w1"


def test_a_secret_s_value_is_written_only_if_somebody_asked_for_it() -> None:
    use = {"SecretID": "1", "SecretName": "shop_pw", "File": {"Name": "pw", "UID": "0", "GID": "0", "Mode": 292}}
    swarm = understood({"services": [a_service("shop_db", Secrets=[use])]}, Swarm)
    for values, files, words in (
        (None, {}, "Docker never tells its value"),
        ({}, {}, "no task on this host shows its value; try where its service runs"),
        (
            {"shop_pw": b"geheim"},
            {"secrets/pw": b"geheim", "secrets/.gitignore": b"*\n"},
            "its value is in secrets/pw, in clear",
        ),
    ):
        (stack,) = stacks_of(replace(swarm, values=values))
        assert (stack.files, notes(stack)["secret shop_pw"]) == (files, words)
        assert stack.document["secrets"]["pw"] == {"external": True, "name": "shop_pw"}


def test_a_plugin_stays_with_swarm() -> None:
    plugin = a_service("shop_driver")
    plugin["Spec"]["TaskTemplate"] = {"Runtime": "plugin", "PluginSpec": {}}
    stack = found(plugin, a_service("shop_web"))["shop"]
    assert list(stack.document["services"]) == ["web"]
    assert "service shop_driver" in notes(stack)
