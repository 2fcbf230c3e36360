"""A cluster with autolock on servers that have the package of the previous release."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.integration.install.conftest import package_in
from tests.released.releases import PREVIOUS_RELEASE, Release
from tests.support.hosts.booted_debian import CACHE, server_tree
from tests.support.hosts.debian_tree import package_relations

STACK = """
name: shop
services:
  web:
    image: site:1
    command: [sh, -c, "echo hello >/tmp/index.html; exec httpd -f -p 8000 -h /tmp"]
    ports: ["8080:8000"]
    x-stackd: {route: [{host: shop.test, port: 8000, tls: "off"}]}
    deploy: {replicas: 3, update_config: {monitor: 1s}}
"""


def released_tree():
    """Return a server's tree with Docker, WireGuard and the release's package."""
    folder = CACHE / f"package-{PREVIOUS_RELEASE}"
    if not list(folder.glob("*.deb")):
        subprocess.run(
            [sys.executable, Release(PREVIOUS_RELEASE).source / "packaging/deb/build.py", "--out", folder], check=True
        )
    package = package_in(folder)
    programs = ("docker.io", "docker-cli", "sudo", "wireguard-tools", "wireguard-go")
    tree = server_tree("trixie", PREVIOUS_RELEASE, *programs, *package_relations(package, "Depends"))
    if not (tree.root / "usr/bin/stackd").exists():
        shutil.copy(package, tree.root / "tmp")
        tree.run(f"dpkg --install /tmp/{package.name}; rm /tmp/{package.name}")
    return tree


def form_cluster(laptop, stack, managers, *, on_docker=True):
    """Form a cluster whose nodes all serve the route and run tasks. The servers keep their version."""
    first, *others = laptop.servers
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda server: server.import_busybox("site:1"), laptop.servers))
    if not on_docker:
        for server in laptop.servers:
            server.run("echo 'STACKD_OPTIONS=\"--executor process\"' >/etc/default/stackd")
    laptop.push({"README": "no stack yet"})
    laptop.run(f"stackd cluster init --server {first.login} --git {laptop.url} {laptop.git_options}")
    laptop.run("stackd node update --entry on node1")
    for number, server in enumerate(others, 2):
        role = "--manager" if number <= managers else ""
        laptop.run(f"stackd node add {server.login} {role} --entry --no-port-check")
    laptop.run("stackd cluster update --autolock >/dev/null 2>&1")
    if not on_docker:
        first.run("docker save --output /tmp/site.tar site:1; stackd image push --file /tmp/site.tar")
    laptop.push({"shop.yaml": stack})
    laptop.run("stackd sync --wait || stackd sync --wait")  # an election, which is likely on guests, ends a sync
