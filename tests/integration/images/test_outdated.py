"""`stackd image outdated` notices a tag that has just moved in Debian's docker-registry."""

from contextlib import chdir

import pytest

from tests.integration.commands.stacks_support import write_shop
from tests.integration.commands.terminal_support import Terminal
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image, docker_archive, tar_of
from tests.support.servers import docker_registry

pytestmark = pytest.mark.needs("root", "net", "busybox", "registry")


def test_a_remote_viewer_learns_at_once_that_a_tag_has_moved(tmp_path, monkeypatch):
    outdated = "image outdated --context ./vic.json"
    monkeypatch.delenv("STACKD_RESOLVE_IMAGE")
    with cluster_of(1) as cluster, chdir(tmp_path):
        cluster.form(1)
        stackd, host = Terminal(cluster[0], tmp_path), cluster[0].host_of
        stackd("user add vic --role viewer --stacks shop --out vic.json")

        with docker_registry.serving(tmp_path, host) as registry:

            def publish(version):
                archive = busybox_image(tar_of({"version": version}), name="shop/web:1", form=docker_archive)
                host.call(lambda: docker_registry.push_archive(tmp_path, registry, archive))

            user, password = docker_registry.USER.split(":")
            stackd(f"registry login {registry} -u {user} --ca ca.crt --password-stdin", stdin=password)
            publish(b"1")
            write_shop(image=f"{registry}/shop/web:1")
            stackd("apply -f shop.yaml")
            assert stackd(outdated).out == "No tag has moved (1 tag checked).\n"

            publish(b"2")
            _, row, *_, command = stackd(outdated).out.splitlines()
            assert row.split() == [f"{registry}/shop/web:1", "shop_web", "moved"]
            stackd(command.strip().removeprefix("stackd "))
            assert [check["state"] for check in stackd.items(outdated)] == ["current"]

        assert [check["state"] for check in stackd.json(outdated, code=1)["items"]] == ["unknown"]
