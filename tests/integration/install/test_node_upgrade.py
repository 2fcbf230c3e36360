"""`stackd node upgrade` takes clusters with autolock from the package of 2.0.0, as operations/upgrade.md says."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from stackd import __version__
from tests.integration.install.conftest import package_in
from tests.integration.install.released_cluster_support import STACK, form_cluster, released_tree
from tests.integration.install.servers_support import ON_GUESTS, SLOWDOWN, current_package, laptop_and_servers, login_with_sudo
from tests.manual.pages import Page
from tests.released.releases import PREVIOUS_RELEASE
from tests.support.hosts.booted_debian import CACHE
from tests.support.hosts.dockerd import wait_until

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "git", "gitea", "busybox", "debootstrap"),
    pytest.mark.timeout(1800),
]

FENCED_SERVICE = """
  lock:
    image: site:1
    command: [sleep, "100000"]
    x-stackd: {fence: true}
    deploy: {update_config: {monitor: 1s}}
"""
BUILT_IN_STACK = """
name: shop
services:
  web:
    image: site:1
    command: [sh, -c, "echo hello >/tmp/index.html; exec httpd -f -p 8000 -h /tmp"]
    ports: ["8080:8000"]
    x-stackd: {route: [{host: shop.test, port: 8000, tls: "off"}]}
    healthcheck: {test: [CMD, "true"], interval: 1s, timeout: 30s, retries: 2}
    deploy: {mode: global, update_config: {monitor: 1s}}
"""
TERMINAL_STACK = """
name: NAME
services:
  shell:
    image: site:1
    command: [sleep, "100000"]
    tty: true
    stdin_open: true
    deploy: {placement: {constraints: [node.role == worker]}, update_config: {monitor: 1s}}
"""
"""The monitor of such a task imports a module late."""


def versions(laptop):
    return {node["version"] for node in json.loads(laptop.run("stackd node ls -o json"))["items"]}


def containers(laptop):
    return [server.run("docker ps --all --no-trunc --format '{{.Names}} {{.ID}}' | sort") for server in laptop.servers]


def web_processes(laptop):
    return [server.run("pidof httpd") for server in laptop.servers]


@contextmanager
def undisturbed(laptop, tasks=containers):
    """Request each node's route and port during the block. Check that all requests succeed, and that no task is replaced."""
    urls = " ".join(f"{server.address}:{port}" for server in laptop.servers for port in (80, 8080))
    request = f"curl -sS -m {10 * SLOWDOWN} -H 'Host: shop.test' {urls}"
    laptop.run(f'timeout {60 * SLOWDOWN} sh -c "until {request} --fail --fail-early >/dev/null 2>&1; do sleep 1; done"')
    before = tasks(laptop)
    assert all(before), "each node must have a task to lose"
    with ThreadPoolExecutor() as pool:
        traffic = pool.submit(laptop.run, f"until [ -e ~/end ]; do {request}; sleep 0.3; done >~/visits 2>&1")
        try:
            yield
        finally:
            (laptop.home / "end").touch()
        traffic.result()
    visits = (laptop.home / "visits").read_text().splitlines()
    print(f"{len(visits)} requests")
    assert set(visits) == {"hello"}
    assert tasks(laptop) == before


def assert_system_update_restarts_no_locking_manager(server):
    assert server.run("perl -e 'do q(/etc/needrestart/conf.d/stackd.conf); print values %{$nrconf{override_rc}}'") == "0"


@pytest.mark.parametrize("is_fenced", [False, True], ids=["ordinary", "fenced"])
def test_three_nodes_are_upgraded_under_traffic_without_a_failed_request_or_a_replaced_task(tmp_path, repository, is_fenced):
    if is_fenced and ON_GUESTS:
        pytest.skip("an emulated daemon starts more slowly than the lease lasts, so the task restarts, as the command warns")
    with laptop_and_servers(tmp_path, repository, released_tree(), 3) as laptop:
        first = laptop.servers[0]
        form_cluster(laptop, STACK + FENCED_SERVICE if is_fenced else STACK, managers=3)
        upgrade_all = laptop.reworded(Page("operations/upgrade.md").blocks[0].command())
        assert ("shop_lock.1" in laptop.run(f"{upgrade_all} --dry-run")) is is_fenced
        assert versions(laptop) == {"2.0.0"}

        package = f"--package {laptop.copy(current_package())}"
        with undisturbed(laptop):
            laptop.run(f"stackd node upgrade {laptop.servers[2].login} {package}")
            assert versions(laptop) == {"2.0.0", __version__}
            assert laptop.servers[2].run("stat --format=%a /var/backups/stackd/*") == "600\n"
            said = laptop.run(upgrade_all)

            assert versions(laptop) == {__version__}
            assert "Encryption: on" in " ".join(laptop.run("stackd cluster info").split())
            # The laptop's commit differs from the package's, so node3 is upgraded again.
            assert (said.count("compress the package"), said.count("unlock the manager")) == (1, 3)
            assert laptop.run(upgrade_all).count("already has") == 3
            assert_system_update_restarts_no_locking_manager(first)

            old_package = laptop.copy(package_in(CACHE / f"package-{PREVIOUS_RELEASE}"))
            assert "newer than 2.0.0" in laptop.run(f"stackd node upgrade {first.login} --package {old_package}", code=3)


@pytest.mark.parametrize("managers", [1, 2])
def test_a_user_with_sudo_upgrades_two_nodes_that_lose_their_quorum_meanwhile(tmp_path, repository, managers):
    with laptop_and_servers(tmp_path, repository, released_tree(), 2) as laptop:
        form_cluster(laptop, STACK, managers)
        logins = " ".join(map(login_with_sudo, laptop.servers))

        with undisturbed(laptop):
            said = laptop.run(f"stackd node upgrade {logins} --package {laptop.copy(current_package())}")

        assert "nothing is deployed or moved while one restarts" in said
        assert said.count("unlock the manager") == managers
        assert versions(laptop) == {__version__}
        laptop.push({"shop.yaml": STACK.replace("hello", "again")})
        laptop.run("stackd sync --wait")
        assert laptop.run(f"curl -sSf {laptop.servers[0].address}:8080") == "again\n"


def test_tasks_without_docker_outlast_an_upgrade_the_removal_of_the_systems_python_and_a_downgrade(tmp_path, repository):
    with laptop_and_servers(tmp_path, repository, released_tree(), 2) as laptop:
        worker = laptop.servers[1]
        form_cluster(laptop, BUILT_IN_STACK, managers=1, on_docker=False)
        for name, package in (("new", current_package()), ("old", package_in(CACHE / f"package-{PREVIOUS_RELEASE}"))):
            worker.run(f"mkdir /tmp/{name}")
            subprocess.run(worker.command(f"cat >/tmp/{name}/{package.name}"), input=package.read_bytes(), check=True)
        install = Page("operations/upgrade.md")["Upgrade a node"].command()

        def assert_starts_tasks_and_commands(name, version):
            def reports_version():
                nodes = json.loads(laptop.run("stackd node ls -o json"))["items"]
                return ("node2", version, "ready") in [(node["hostname"], node["version"], node["state"]) for node in nodes]

            wait_until(reports_version, 60 * SLOWDOWN, f"the worker didn't report {version}")
            (laptop.home / "terminal.yaml").write_text(TERMINAL_STACK.replace("NAME", name))
            laptop.run("stackd apply -f ~/terminal.yaml --yes")
            assert laptop.run(f"stackd exec {name}_shell echo works") == "works\n"

        with undisturbed(laptop, web_processes):
            assert containers(laptop) == ["", ""]
            worker.run("apt-get update; dpkg --unpack /tmp/new/*.deb")
            assert_starts_tasks_and_commands("unpacked", "2.0.0")  # the old daemon, with the new files

            worker.run("dpkg --configure stackd; apt-get purge -y 'python3*' 'libpython3*'; test ! -e /usr/bin/python3")
            assert_starts_tasks_and_commands("upgraded", __version__)

            worker.run(f"cd /tmp/old; yes | DEBIAN_FRONTEND=noninteractive {install}")
            assert_starts_tasks_and_commands("downgraded", "2.0.0")

        worker.run("apt-get purge -y stackd; test ! -e /usr/lib/stackd")
