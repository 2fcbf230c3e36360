"""Compose repositories deploy on a real node without changes to their stack files."""

from __future__ import annotations

import os
import signal

import pytest

from tests.integration.node.conftest import IMAGE
from tests.integration.node.running_services import run, running
from tests.support.builders.sources import write
from tests.support.hosts.node import running_node
from tests.support.stack_files.repositories import APP, LAYOUTS, Layout

pytestmark = pytest.mark.needs("git")

SLEEPER = APP.replace("sample", IMAGE)


@pytest.mark.needs("root", "net")
def test_imported_compose_repository_with_mixed_layouts_deploys_and_lists_skipped_files():
    files = {path: text for layout in LAYOUTS.values() for path, text in layout.files.items()}
    links = {path: target for layout in LAYOUTS.values() for path, target in layout.links.items()}
    stacks = {name for layout in LAYOUTS.values() for name in layout.stacks}
    with running_node("process", started=False) as node:
        repository = Layout({**files, "broken/compose.yaml": "services: {app: {}}\n"}, (), links).create(node.home / "repo")
        assert node.cli("import", "repo", repository.path).code == 0
        repository.commit({})
        node.follows = ("--git", str(repository.path), "--interval", "1h")
        running(node.start(), *(f"{name}_app" for name in stacks))
        assert {stack.name for stack in node.status().stacks} == stacks
        assert run(node, "vault_app", 'echo "$URL $MODE"') == "postgres://db/app local"
        assert run(node, "notes_app", "cat /data/welcome.txt; getent hosts my-notes > /dev/null") == "hello"
        status = node.cli("status").out
        assert "stack broken of source main is waiting for a correction" in status
        assert "mkdocs.yml: matches /mkdocs.yml under exclude" in status


@pytest.mark.long
def test_compose_network_settings_take_effect_and_a_static_ip_survives_an_update(node):
    def apply(version):
        file = node.home / "lan.yaml"
        file.write_text(f"""\
services:
  dns: {{{SLEEPER}, user: '{version}', container_name: lan-dns, networks: {{default: {{ipv4_address: 10.77.0.2}}}}}}
  client: {{{SLEEPER}, links: ["dns:resolver"], tmpfs: "/scratch:exec,uid=12"}}
  sealed: {{{SLEEPER}, network_mode: none}}
  mail: {{{SLEEPER}, hostname: mail, domainname: example.org, mac_address: "02:00:00:aa:bb:cc", user: '{version}'}}
  open: {{{SLEEPER}, network_mode: host}}
networks: {{default: {{ipam: {{config: [{{subnet: 10.77.0.0/24}}]}}}}}}
""")
        done = node.cli("apply", "-f", file, seconds=120)
        assert done.code == 0, done.err

    for version in (1, 2):
        apply(version)
        assert "10.77.0.2\n" in run(node, "lan_dns", "cat /proc/net/fib_trie")
    lookup = 'python3 -c \'import socket; print(len({socket.gethostbyname(name) for name in ("dns", "lan-dns", "resolver")}))\''
    assert run(node, "lan_client", lookup) == "1"
    assert run(node, "lan_mail", "python3 -c 'import socket; print(socket.getfqdn())'") == "mail.example.org"
    assert run(node, "lan_mail", lookup) == "1"
    assert not node.engine or run(node, "lan_mail", "cat /sys/class/net/eth0/address") == "02:00:00:aa:bb:cc"
    assert run(node, "lan_sealed", "tail -n +2 /proc/net/route") == ""
    assert run(node, "lan_open", "readlink /proc/self/ns/net") == os.readlink(
        f"/proc/{node.engine.pid if node.engine else node.pid}/ns/net"
    )


@pytest.mark.long
def test_apply_builds_an_image_names_it_by_its_content_and_pushes_it(docker_node, monkeypatch):
    node, folder = docker_node, docker_node.home / "site"
    monkeypatch.setenv("DOCKER_HOST", node.engine.url)

    def apply(page):
        compose = (
            "services:\n  web: {build: {context: web, args: {WHO: you}}, command: [sleep, '1000'], stop_grace_period: 1s}\n"
        )
        write(
            folder,
            {
                "compose.yaml": compose,
                "web/page": page,
                "web/Dockerfile": f"FROM {IMAGE}\nARG WHO\nENV WHO=$WHO\nCOPY page /page\n",
            },
        )
        done = node.cli("apply", "--build", "-f", folder / "compose.yaml", "-o", "json", seconds=180)
        assert done.code == 0, done.err
        return done.json()["changed"], "Pushing site-web:" in done.err

    assert [apply("one"), apply("one"), apply("two")] == [(True, True), (False, False), (True, True)]
    assert run(node, "site_web", "cat /page; echo $WHO") == "twoyou"
    assert len(node.cli("image", "ls", "--pushed", "-o", "json").json()["items"]) == 2


@pytest.mark.long
def test_service_keeps_sharing_another_services_network_across_updates_crashes_and_daemon_restarts(node):
    def apply(vpn, app):
        file = node.home / "home.yaml"
        quick = "deploy: {restart_policy: {delay: 100ms}, update_config: {monitor: 2s}}"
        file.write_text(f"""\
services:
  vpn: {{{SLEEPER}, {quick}, labels: {{v: '{vpn}'}}}}
  app:
    <<: {{{SLEEPER}, {quick}, labels: {{v: '{app}'}}}}
    command: [python3, -m, http.server, "8000"]
    network_mode: service:vpn
  client: {{{SLEEPER}}}
""")
        done = node.cli("apply", "-f", file, seconds=120)
        assert done.code == 0, done.out + done.err

    def current(service):
        return [task.id for task in node.tasks(f"home_{service}") if task.state == "running"]

    def wait_reachable():
        script = "import urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://vpn:8000', timeout=2)"
        node.eventually(lambda: node.cli("exec", "home_client", "python3", "-c", script).code == 0, "the app answers as vpn")
        running(node, "home_app")

    apply(1, 1)
    wait_reachable()
    assert run(node, "home_app", "readlink /proc/self/ns/net") == run(node, "home_vpn", "readlink /proc/self/ns/net")
    run(node, "home_app", "python3 -c 'import socket; socket.gethostbyname(\"client\")'")
    for versions in ((2, 1), (3, 2), (3, 3)):
        apply(*versions)
        wait_reachable()
    before = current("app")
    node.stop()
    node.start()
    wait_reachable()
    assert current("app") == before
    os.kill(next(task.pid for task in node.tasks("home_vpn") if task.state == "running"), signal.SIGKILL)
    node.eventually(lambda: current("app") not in ([], before), "the app is restarted")
    wait_reachable()
