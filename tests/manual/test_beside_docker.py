"""Tasks as containers of Docker Engine and of Podman."""

import subprocess

import pytest

from tests.manual.machines import deploy_shop, operator_of, start_daemon, type_until, web_stack
from tests.manual.pages import Page
from tests.manual.reader import serving, stand_in

PAGE = Page("guides/migrate.md")


@pytest.mark.needs("docker")
@PAGE.followed("Run tasks on Docker Engine")
def test_the_label_selects_only_tasks_and_only_stackd_shows_their_ports(tmp_path):
    with operator_of(tmp_path, docker=True) as user:
        deploy_shop(user, ports=["8080:8000"])
        user.type("docker run -d --name mine web:1")
        _, task = user.follow(PAGE["Run tasks on Docker Engine"]).splitlines()
        assert "shop_web.1" in task
        assert PAGE.quoted("/.stackd/") in task
        assert ":8080" not in task
        assert "8080" in user.type(PAGE.quoted("stackd service ls"))


@pytest.mark.needs("docker", "podman")
@PAGE.followed("Choose the engine")
def test_podman_runs_the_stacks_of_a_directory(tmp_path):
    with operator_of(tmp_path, managers=0) as user:
        node = user.manager
        node.executor, socket = "auto", node.home / "var/lib/engine.sock"
        serve = f"mount -t tmpfs run /run; mount -t tmpfs shm /dev/shm; exec podman system service --time 0 unix://{socket}"
        settings = user.write(
            "containers.conf", '[containers]\ndefault_ulimits = []\n[network]\nnetwork_config_dir = "/run/networks"\n'
        )
        with subprocess.Popen([*node.where, "env", f"CONTAINERS_CONF={settings}", "sh", "-ec", serve]) as podman:
            try:
                (tmp_path / "web.tar").write_bytes(stand_in("docker.io/library/web:1", serving("from Podman")))
                type_until(user, "docker load --input web.tar", "Loaded")
                stacks = user.write("stacks/shop.yaml", web_stack(ports=["8080:8000"])).parent
                words = {"./stacks": stacks, "/run/podman/podman.sock": socket}
                start_daemon(node, user.reworded(PAGE["Choose the engine"].command(), words))
                node.converged("shop_web")
                type_until(user, f"curl -s {node.host_of.address}:8080", "from Podman")
                assert "shop_web.1" in user.follow(PAGE["Run tasks on Docker Engine"])
            finally:
                node.kill()
                user.attempt("docker ps --all --quiet | xargs -r docker rm --force")
                podman.kill()
                user.attempt("find /sys/fs/cgroup -type d -path '*/libpod_parent*' -delete")  # one that is in use stays
