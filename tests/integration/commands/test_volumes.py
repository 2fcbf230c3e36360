"""The commands for volumes and their backups. Each run of restic costs most of a second of CPU."""

from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import a_service, a_stack, file_in_task, releases
from tests.integration.commands.terminal_support import Terminal

pytestmark = pytest.mark.needs("root", "net", "restic")


def write_with_volume(stack, release="1", **backup):
    web = a_service(release, volumes=["data:/data"], **{"x-stackd": {"backup": {"schedule": "0 0 1 1 *", **backup}}})
    Path(f"{stack}.yaml").write_text(a_stack({"web": web}, volumes={"data": {}}))


@pytest.fixture(scope="module")
def target(node):
    (credentials := node.home / "credentials").write_text("RESTIC_PASSWORD=swordfish\n")
    Terminal(node, node.home)(f"backup target add nas {node.home}/nas --credentials {credentials}")
    return node.home / "nas"


@pytest.mark.commands("backup target add", "volume backup", "volume snapshots", "volume restore", "backup resume", "rehearse")
def test_a_backup_is_restored_and_rehearsed(stackd, node, target):
    write_with_volume("shop")
    stackd("apply -f shop.yaml")
    file_in_task(node, "/data/orders").write_text("three")
    snapshot = stackd.json("volume backup shop_data")["snapshot"]
    assert [file.name[:8] for file in (target / "snapshots").iterdir()] == [snapshot]
    assert [found["id"] for found in stackd.items("volume snapshots shop_data")] == [snapshot]

    file_in_task(node, "/data/orders").write_text("damaged")
    stackd("volume restore shop_data")
    assert file_in_task(node, "/data/orders").read_text() == "three"
    assert "stackd backup resume shop_data" in stackd("status").out
    stackd("backup resume shop_data")
    assert "stackd backup resume" not in stackd("status").out

    rehearsal = stackd.json("rehearse shop")
    assert (rehearsal["state"], [volume["snapshot"] for volume in rehearsal["volumes"]]) == ("passed", [snapshot])
    assert [made["volume"] for made in stackd.items("volume backup shop")] == ["shop_data"]


@pytest.mark.commands("backup target ls", "backup target rm", "backup skip")
def test_an_update_whose_backup_fails_goes_on_after_a_skip(stackd, node, target):
    assert stackd.names("backup target ls") == ["nas"]
    write_with_volume("blog", "1", before_update=True)
    stackd("apply -f blog.yaml")
    stackd("backup target rm nas")
    assert stackd.names("backup target ls") == []

    write_with_volume("blog", "2", before_update=True)
    assert "stackd backup skip blog" in stackd("apply -f blog.yaml", code=5).err
    assert releases(node, "blog_web") == ["1"]
    stackd("backup skip blog")
    node.eventually(lambda: releases(node, "blog_web") == ["2"], "the update is deployed")


@pytest.mark.commands("volume ls", "volume inspect", "volume rm")
def test_a_volume_outlasts_its_stack_until_it_is_removed(stackd, node):
    Path("wiki.yaml").write_text(a_stack({"web": a_service(volumes=["data:/data"])}, volumes={"data": {}}))
    stackd("apply -f wiki.yaml")
    file_in_task(node, "/data/page", "wiki_web").write_text("text")
    assert [(copy["node"], copy["used_by"]) for copy in stackd.items("volume inspect wiki_data")] == [("node1", ["wiki_web.1"])]
    stackd("stack rm wiki")
    node.until(lambda services: not services, "the service is gone")
    assert "wiki_data" in stackd.names("volume ls")
    (page,) = node.data.glob("process/volumes/wiki_data/**/page")

    assert "stackd volume abandon wiki_data" in stackd("volume rm wiki_data", code=3).err
    stackd("volume abandon wiki_data")
    stackd("volume rm wiki_data")
    node.eventually(lambda: not page.exists(), "the data is deleted")
    node.eventually(lambda: "wiki_data" not in stackd.names("volume ls"), "the node has reported the deletion")
