"""The Debian package installs on minimal Debian systems without systemd. `tests/vm` covers the service."""

import json
import subprocess
from pathlib import Path

import pytest

from stackd.util.build_commit import build_commit
from tests.manual.pages import Page
from tests.support.hosts.debian_tree import DebianTree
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

LIBRARIES = "apprise, bcrypt, _cffi_backend, cryptography.x509, grpc, msgspec, pyrage, rpds, _ruamel_yaml, stackd.daemon.main"


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    out = tmp_path_factory.mktemp("deb")
    install_tools, build = Page("getting-started/install.md")["Build the package"].text.splitlines()
    subprocess.run([*install_tools.split(), "--simulate"], check=True)  # a test installs nothing on this machine
    subprocess.run([*build.split(), f"DEB_ARGS=--out {out}"], cwd=CHECKOUT, check=True)
    return next(out.iterdir())


@pytest.fixture(params=["bookworm", "trixie"])
def debian(request, tmp_path, package):
    cached = DebianTree(CHECKOUT / "build/debian" / request.param)
    cached.bootstrap(request.param)
    root = tmp_path / "root"
    subprocess.run(["cp", "--archive", cached.root, root], check=True)
    subprocess.run(["cp", package, root / "tmp"], check=True)
    yield DebianTree(root)
    subprocess.run(["rm", "-r", "--one-file-system", root], check=True)


def test_package_installs_beside_docker_ce_and_a_purge_leaves_only_the_data(debian):
    debian.run(DOCKER_CE)
    debian.run("apt-get update; cd /tmp; apt-get install -y ./stackd_*.deb")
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

    debian.run("mkdir -p /var/lib/stackd/process/volumes/data; touch /etc/default/stackd; apt-get purge -y stackd")
    left = debian.run("find /etc /usr /var/lib/stackd -name '*stackd*' -o -path '*/volumes/data'")
    assert left.split() == ["/var/lib/stackd", "/var/lib/stackd/process/volumes/data"]
