"""The Debian package installs and deploys on minimal Debian systems without systemd. `tests/vm` covers the service."""

import json
import platform
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from stackd.util.build_commit import build_commit
from tests.integration.install.conftest import package_in
from tests.support.hosts.debian_tree import DebianTree
from tests.support.hosts.emulation import emulating_arm64
from tests.support.needs import PYTHON_3_12
from tests.support.servers.route53 import OPTIONS, route53

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "debootstrap"), pytest.mark.timeout(1800)]

CHECKOUT = Path(__file__).parents[3]

DOCKER_CE = """
    cd /tmp && mkdir -p ce/DEBIAN
    printf '%s\\n' 'Package: docker-ce' 'Version: 5:28' 'Architecture: all' 'Maintainer: test' 'Description: stand-in' \\
        'Conflicts: docker.io, containerd' >ce/DEBIAN/control
    dpkg-deb --build ce ce.deb && dpkg --install ce.deb
"""
"""Installs a stand-in for Docker's own package, which conflicts with Debian's packages of the same programs."""

UBUNTU_PYTHON = """
    cd /tmp && mkdir -p python/DEBIAN python/usr/bin python/usr/lib
    printf '%s\\n' 'Package: python3' 'Version: 3.12.3' 'Architecture: all' 'Maintainer: test' 'Description: stand-in' \\
        >python/DEBIAN/control
    ln -s /opt/python/bin/python3.12 python/usr/bin/python3
    ln -s /opt/python/lib/python3.12 python/usr/lib/
    dpkg-deb --build python python.deb && dpkg --install python.deb && apt-mark hold python3
"""
"""Makes /opt/python the system's Python. Ubuntu 24.04 has version 3.12, which no Debian release has."""

STACK = """
name: shop
x-stackd: {executor: process}
services:
  web:
    image: python
    command:
      - /usr/bin/python3
      - -uc
      - import os, signal, sys; print("runs on", os.uname().machine, sys.version); signal.pause()
"""

DEPLOY = """
    git init --quiet --initial-branch=main ~/shop
    cd ~/shop
    cp /tmp/stack.yaml .
    git add .
    git -c user.name=test -c user.email=test@example.org commit --quiet --message=first
    stackd up --git "file://$PWD" --executor process &
    until [ -S ~/.local/share/stackd/stackd.sock ] && stackd source inspect main; do kill -0 $!; sleep 1; done
    stackd sync --wait
    until stackd logs shop_web | grep 'runs on'; do kill -0 $!; sleep 1; done
    stackd down --yes
"""

LIBRARIES = "apprise, bcrypt, _cffi_backend, cryptography.x509, grpc, msgspec, pyrage, rpds, _ruamel_yaml, stackd.daemon.main"


@contextmanager
def minimal_debian(suite, root, package):
    """Provide a new system with current package lists, and with the package file in /tmp."""
    cached = DebianTree(CHECKOUT / "build/debian" / suite)
    cached.bootstrap(suite)
    subprocess.run(["cp", "--archive", cached.root, root], check=True)
    try:
        subprocess.run(["cp", package, root / "tmp"], check=True)
        tree = DebianTree(root)
        tree.run(f"dpkg --add-architecture $(dpkg-deb --field /tmp/{package.name} Architecture); apt-get update")
        yield tree
    finally:
        subprocess.run(["rm", "-r", "--one-file-system", root], check=True)


def deploy_from_git(debian):
    """Deploy a commit with the installed package, as an ordinary user without a network. Return the commands' output."""
    (debian.root / "tmp/stack.yaml").write_text(STACK)
    (debian.root / "tmp/deploy").write_text(DEPLOY)
    return debian.run("useradd --create-home ann; timeout 1200 unshare --net runuser -u ann -- bash -e /tmp/deploy")


@pytest.fixture(params=["3.11", pytest.param("3.12", marks=pytest.mark.needs("python3.12")), "3.13"])
def python(request):
    return request.param


@pytest.fixture
def debian(python, tmp_path, dist):
    suite = "bookworm" if python == "3.11" else "trixie"
    with minimal_debian(suite, tmp_path / "root", package_in(dist)) as tree:
        if python == "3.12":
            subprocess.run(["cp", "--archive", PYTHON_3_12, tree.root / "opt/python"], check=True)
            tree.run(UBUNTU_PYTHON)
        yield tree


@pytest.mark.needs("binfmt")
@pytest.mark.skipif(platform.machine() == "aarch64", reason="here the other tests use the arm64 package")
def test_arm64_package_installs_and_deploys_under_emulation(tmp_path, dist):
    """Python and all libraries are arm64's. The programs that serve any architecture, such as apt and git, stay native."""
    with minimal_debian("trixie", tmp_path / "root", package_in(dist, "arm64")) as native:
        native.run("apt-get install -y --no-install-recommends qemu-user python3-minimal")
        native.precompile("/tmp/stackd_*.deb")
        native.run("apt-get purge -y --autoremove python3-minimal")
        with emulating_arm64(native) as debian:
            debian.run("apt-get install -y --no-install-recommends /tmp/stackd_*.deb")
            debian.run(f"/usr/lib/stackd/bin/python3 -I -c 'import {LIBRARIES}'")
            assert "runs on aarch64 3.13." in deploy_from_git(debian)


def test_package_installs_beside_docker_ce_and_deploys_and_a_purge_leaves_only_the_data(debian, python):
    debian.run(DOCKER_CE)
    debian.run("cd /tmp; apt-get install -y ./stackd_*.deb")
    debian.run("dpkg --verify stackd; dpkg --status docker-ce | grep 'ok installed'")
    debian.run("for program in git gpg haproxy nft restic ssh; do command -v $program; done")
    assert "linux-image" not in debian.run("dpkg --get-selections")
    debian.run(f"/usr/lib/stackd/bin/python3 -I -c 'import {LIBRARIES}'")
    with route53() as server:
        request = json.dumps(["route53", OPTIONS, ["present", "_acme-challenge.example.com", "proof"]])
        debian.run(f"/usr/lib/stackd/bin/python3 -I -m stackd.ingress.lexicon_child <<<'{request}'", **server.environment)
        assert "proof" in server.record
    debian.run("cd /tmp; stackd new web; stackd validate -f web", PYTHONHOME="/nonexistent")
    version = json.loads(debian.run("stackd version -o json"))
    assert version["commit"] == build_commit()
    assert debian.run("dpkg-query --show --showformat '${Version}' stackd") == version["version"].replace(".dev", "~dev")
    assert f"runs on {platform.machine()} {python}." in deploy_from_git(debian)

    debian.run("mkdir -p /var/lib/stackd/process/volumes/data; touch /etc/default/stackd; apt-get purge -y stackd")
    left = debian.run("find /etc /usr /var/lib/stackd -name '*stackd*' -o -path '*/volumes/data'")
    assert left.split() == ["/var/lib/stackd", "/var/lib/stackd/process/volumes/data"]
