"""A new user goes from servers with only sshd to a running cluster, as README.md says."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from stackd import __version__
from tests.integration.install.servers_support import (
    ON_GUESTS,
    README,
    SITE,
    SLOWDOWN,
    current_package,
    laptop_and_servers,
    login_with_sudo,
)
from tests.manual.pages import Page
from tests.support.hosts.booted_debian import server_tree
from tests.support.hosts.debian_tree import package_relations

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "git", "gitea", "busybox", "debootstrap"),
    pytest.mark.timeout(1800),
]

HOLD_APT_LOCK = "apt-get update -o 'APT::Update::Pre-Invoke::=touch /run/held; until [ -e /run/go ]; do sleep 0.2; done'"
AWAIT_UNPACKING = f"grep -q '^Unpacking %s' <(timeout {300 * SLOWDOWN} tail -F -n +1 /var/cache/stackd-install/output)"

STACK = """
name: shop
services:
  web:
    image: site:1
    ports: ["8080:8000"]
    command: [sh, -c, "echo VERSION $$(hostname) >/tmp/index.html; exec httpd -f -p 8000 -h /tmp"]
    init: true
    x-stackd: {route: {host: shop.test, port: 8000, tls: "off"}}
    deploy: {mode: global, update_config: {monitor: 1s}}
"""


def tree_without_stackd():
    """Return a bare server's tree. For guests, add Docker, the dependencies and the bytecode, which take long to install."""
    if not ON_GUESTS:
        return server_tree("trixie")
    package = current_package()
    tree = server_tree("trixie", "prepared", "docker.io", "docker-cli", "docker-buildx", *package_relations(package, "Depends"))
    if not (tree.root / "usr/lib/stackd").exists():
        tree.precompile(package)
    return tree


def test_launch_prepares_a_bare_server_despite_a_held_lock_and_a_dropped_connection(tmp_path, repository):
    with laptop_and_servers(tmp_path, repository, server_tree("trixie"), 1) as laptop:
        (server,) = laptop.servers
        laptop.push(SITE | {"compose.yaml": "services: {web: {build: ., ports: ['80:8000']}}"})
        launch = f"stackd launch --server {server.login} {laptop.git_options} --domain shop.test --yes"

        packages = server.run("dpkg --get-selections")
        assert "bypass ufw" in laptop.run(f"{launch} --dry-run")
        laptop.run("test ! -e ~/.cache/stackd")
        assert "with --install" in laptop.run(launch, code=3)
        assert server.run("dpkg --get-selections; ls /var/cache/stackd* 2>/dev/null || true") == packages

        def drop_connection():
            # On a guest, this command loses its own connection too.
            subprocess.run(server.command(f"{AWAIT_UNPACKING % 'haproxy'}; kill -KILL $(pidof sshd-session)"), check=False)

        with subprocess.Popen(server.command(HOLD_APT_LOCK), stdout=subprocess.DEVNULL):
            server.run("timeout 60 sh -c 'until [ -e /run/held ]; do sleep 0.1; done'")
            on = {"wait for another apt": lambda: server.run("touch /run/go"), "install the packages": drop_connection}
            assert "lost the connection" in laptop.run(f"{launch} --install", code=1, on=on)

        said = laptop.run(f"{launch} --install")
        assert "apt will install" not in said, "the first run has gone on without its connection"
        assert "https://shop.test answers with status 200" in said
        assert laptop.run(f"curl -sSfk --resolve shop.test:443:{server.address} https://shop.test") == "one"
        assert server.run("stackd version") == laptop.run("stackd version")
        assert server.run("dpkg --audit; dpkg --verify stackd haproxy nftables; ls /var/cache | grep stackd || true") == ""
        server.run("docker buildx version")
        assert "apt will install" not in laptop.run(launch)


def test_a_user_with_sudo_launches_on_debian_12_and_adds_a_worker(tmp_path, repository):
    with laptop_and_servers(tmp_path, repository, server_tree("bookworm", "sudo", "sudo"), 2) as laptop:
        first, second = map(login_with_sudo, laptop.servers)
        laptop.push(SITE | {"compose.yaml": "services: {web: {build: ., ports: ['80:8000']}}"})

        said = laptop.run(f"stackd launch --server {first} {laptop.git_options} --domain shop.test --yes --install")
        assert "https://shop.test answers with status 200" in said

        laptop.run(f"stackd node add {second} --install --package {laptop.copy(current_package())}")
        nodes = json.loads(laptop.run("stackd node ls -o json"))["items"]
        assert [(node["state"], "docker" in node["executors"]) for node in nodes] == [("ready", True)] * 2


def test_the_readme_gives_two_bare_servers_encryption_without_a_warning_or_an_unnamed_change(tmp_path, repository):
    with laptop_and_servers(tmp_path, repository, tree_without_stackd(), 2) as laptop:
        laptop.push({"README": "no stack yet"})
        init, add = (laptop.reworded(README["Run a cluster that follows git"].command(number)) for number in (0, 1))

        unreadable = init.replace("shop.git", "mistyped.git")
        assert "nothing was installed" in laptop.run(f"{unreadable} --install", code=3)

        unreachable = laptop.run(f"STACKD_CONDA_MIRROR={laptop.gitea.address}/none {init} --install", code=1)
        assert "STACKD_CONDA_MIRROR" in unreachable
        laptop.servers[0].run("test ! -e /var/log/stackd-install.log")

        said = laptop.run(f"{init} --install") + laptop.run(f"{add} --install")
        assert "warning" not in said
        assert said.count("compress the package") == 1
        for server in laptop.servers:
            server.import_busybox("site:1")
        laptop.push({"shop.yaml": STACK})
        laptop.run("stackd sync --wait")
        assert "Encryption: on" in " ".join(laptop.run("stackd cluster info").split())
        for server in laptop.servers:
            laptop.run(f"for try in 1 2 3 4 5 6; do curl -sSf -m 20 {server.address}:8080 || exit; done")
            assert int(server.run("wg show all transfer").split()[2])
            assert server.run("systemctl is-active haproxy || systemctl is-enabled haproxy || true") == "inactive\ndisabled\n"
            assert not {"needrestart", "libpam-cap"} & set(server.run("dpkg --get-selections").split())
            server.run("test ! -e /usr/bin/python3 && test $(wc -l </etc/hosts) = 2")  # only Debian's mirror has an address
        laptop.run("stackd node update --entry on node2")
        laptop.run(f"timeout 60 sh -c \"until curl -sf -H 'Host: shop.test' {laptop.servers[1].address}; do sleep 1; done\"")
        upgrade = f"stackd node upgrade {laptop.servers[1].login} --dry-run"
        assert "already has" in laptop.run(upgrade)
        assert "to its commit" in " ".join(laptop.run(f"{upgrade} --package {laptop.copy(current_package())}").split())


def test_three_nodes_are_formed_from_bare_servers_and_deploy_a_push(tmp_path, repository):
    with laptop_and_servers(tmp_path, repository, tree_without_stackd(), 3) as laptop:
        first, _, third = laptop.servers
        install = f"--install --package {laptop.copy(current_package())}"
        laptop.push({"README": "no stack yet"})

        commands = README["Run a cluster that follows git"]
        assert Page("getting-started/install.md").blocks[0].commands() == README["Install"].commands() + commands.commands(0)
        init = laptop.reworded(commands.command(0))
        add_second = laptop.reworded(commands.command(1))
        laptop.run(f"{init} {install}")
        assert "apt will install" not in laptop.run(init)
        assert laptop.run("stackd context ls -o name").split() == [first.address]

        assert "with --install" in laptop.run(add_second, code=3)
        assert "not stackd's Debian package" in laptop.run(f"{add_second} --package ~/token", code=3)

        def kill_dpkg():
            third.run(f"{AWAIT_UNPACKING % 'stackd'}; kill -KILL $(pidof dpkg)")

        add_third = f"stackd node add {third.login} --manager {install}"
        with ThreadPoolExecutor() as pool:
            adding = pool.submit(laptop.run, f"{add_second} --manager {install}")
            assert "again, which continues" in laptop.run(add_third, code=1, on={"install the packages": kill_dpkg})
            adding.result()
        assert "3 managers, of which 1 may fail" in laptop.run(add_third)
        nodes = json.loads(laptop.run("stackd node ls -o json"))["items"]
        assert [(node["version"], "docker" in node["executors"]) for node in nodes] == [(__version__, True)] * 3

        for server in laptop.servers:
            server.import_busybox("site:1")
        for version in ("one", "two"):
            laptop.push({"shop.yaml": STACK.replace("VERSION", version)})
            laptop.run("stackd sync --wait")
            for server in laptop.servers:
                assert laptop.run(f"curl -sSf -m 20 {server.address}:8080").startswith(version)
