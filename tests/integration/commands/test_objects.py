"""The commands for secrets, configs and networks that belong to no stack."""

import base64
from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import a_service, a_stack, file_in_task

pytestmark = pytest.mark.needs("root", "net")


def deploy_with(stackd, kind, name):
    """Deploy `shop_web` with one of the cluster's secrets, configs or networks."""
    Path("shop.yaml").write_text(a_stack({"web": a_service(**{kind: [name]})}, **{kind: {name: {"external": True}}}))
    stackd("apply -f shop.yaml")


def remove_shop(stackd):
    stackd("stack rm shop")
    stackd.node.until(lambda services: not services, "the service is gone")


@pytest.mark.commands("secret create", "secret update", "secret inspect", "secret ls", "secret rm")
def test_a_secret_reaches_its_task_and_is_never_shown(stackd, node):
    Path("old").write_text("swordfish")
    Path("new").write_text("hunter2")
    stackd("secret create password old")
    deploy_with(stackd, "secrets", "password")
    assert file_in_task(node, "/run/secrets/password").read_text() == "swordfish"
    stackd("secret update password new")
    assert file_in_task(node, "/run/secrets/password").read_text() == "hunter2"

    shown = stackd("secret inspect password -o json")
    assert (shown.json()["services"], "hunter2" in shown.out) == (["shop_web"], False)
    assert stackd.names("secret ls") == ["password"]
    remove_shop(stackd)
    stackd("secret rm password")
    assert stackd.names("secret ls") == []


@pytest.mark.commands("config create", "config update", "config inspect", "config ls", "config rm")
def test_a_config_reaches_its_task(stackd, node):
    Path("old").write_text("port 80")
    Path("new").write_text("port 81")
    stackd("config create site old")
    deploy_with(stackd, "configs", "site")
    assert file_in_task(node, "/site").read_text() == "port 80"
    stackd("config update site new")
    assert file_in_task(node, "/site").read_text() == "port 81"

    assert base64.b64decode(stackd.json("config inspect site")["data"]) == b"port 81"
    assert stackd.names("config ls") == ["site"]
    remove_shop(stackd)
    stackd("config rm site")
    assert stackd.names("config ls") == []


@pytest.mark.commands("network create", "network inspect", "network ls", "network rm")
def test_a_task_gets_an_address_of_a_created_network(stackd, node):
    stackd("network create --subnet 10.9.0.0/24 common")
    deploy_with(stackd, "networks", "common")
    (task,) = node.running_tasks("shop_web")
    assert "10.9.0." in Path(f"/proc/{task.pid}/net/fib_trie").read_text()

    assert stackd.json("network inspect common")["services"] == ["shop_web"]
    assert "common" in stackd.names("network ls")
    remove_shop(stackd)
    stackd("network rm common")
    node.eventually(lambda: "common" not in stackd.names("network ls"), "the network is gone")
