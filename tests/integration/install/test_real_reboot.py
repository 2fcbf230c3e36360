"""`stackd node reboot` reboots whole systems: real kernels, systemd's shutdown, sudo and Docker."""

import json

import pytest

from tests.integration.install.released_cluster_support import STACK, form_cluster, released_tree
from tests.integration.install.servers_support import ON_GUESTS, current_package, laptop_and_servers, login_with_sudo

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "git", "gitea", "busybox", "debootstrap"),
    pytest.mark.skipif(not ON_GUESTS, reason="only a guest has a kernel of its own; use `make test-vm`"),
]

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


def test_a_user_with_sudo_reboots_a_locking_manager_and_a_worker(tmp_path, repository):
    with laptop_and_servers(tmp_path, repository, released_tree(), 2) as laptop:
        form_cluster(laptop, STACK, managers=1)
        logins = " ".join(map(login_with_sudo, laptop.servers))
        laptop.run(f"stackd node upgrade {logins} --package {laptop.copy(current_package())} --timeout 30m")
        boots = {server.run(BOOT_ID) for server in laptop.servers}

        said = laptop.run(f"stackd node reboot {logins} --yes --timeout 30m --run 'systemctl restart stackd'")

        assert said.count("is rebooted") == 2
        assert boots.isdisjoint(server.run(BOOT_ID) for server in laptop.servers)
        nodes = json.loads(laptop.run("stackd node ls -o json"))["items"]
        assert [(node["state"], node["availability"]) for node in nodes] == [("ready", "active")] * 2
        for server in laptop.servers:
            assert laptop.run(f"curl -sSf {server.address}:8080") == "hello\n"
