"""The Debian package installs and deploys on minimal Debian systems without systemd. `tests/vm` covers the service."""

import json
import platform
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from stackd.packager.python_lock import archives_for
from stackd.packager.target import ARCHITECTURES
from stackd.util.build_commit import build_commit
from tests.integration.install.conftest import package_in
from tests.manual.pages import Page
from tests.support.hosts.debian_tree import DebianTree
from tests.support.hosts.emulation import emulating_arm64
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

STACK = """
name: shop
x-stackd: {executor: process}
services:
  web:
    image: python
    command:
      - /usr/lib/stackd/bin/python3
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

SYSTEM_DATA = """
import os, ssl, zoneinfo
assert ssl.create_default_context().cert_store_stats()["x509_ca"] > 100
assert os.path.samefile(ssl.get_default_verify_paths().cafile, "/etc/ssl/certs/ca-certificates.crt")
assert os.path.samefile(zoneinfo.TZPATH[0] + "/Europe/Paris", "/usr/share/zoneinfo/Europe/Paris")
"""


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


@pytest.fixture(params=["bookworm", "trixie"])
def debian(request, tmp_path, dist):
    with minimal_debian(request.param, tmp_path / "root", package_in(dist)) as tree:
        yield tree


def locked_version(name, package):
    """Return the version of a conda package for the architecture of a package file."""
    architecture = ARCHITECTURES[package.stem.rpartition("_")[2]]
    archives = archives_for((CHECKOUT / "packaging/python.lock").read_text(), architecture)
    return next(archive.version for archive in archives if archive.name == name)


@pytest.mark.needs("binfmt")
@pytest.mark.skipif(platform.machine() == "aarch64", reason="here the other tests use the arm64 package")
def test_arm64_package_installs_and_deploys_under_emulation(tmp_path, dist):
    """Python and all libraries are arm64's. The programs that serve any architecture, such as apt and git, stay native."""
    package = package_in(dist, "arm64")
    with minimal_debian("trixie", tmp_path / "root", package) as native:
        native.run("apt-get install -y --no-install-recommends qemu-user")
        native.precompile(package)
        with emulating_arm64(native) as debian:
            debian.run("apt-get install -y --no-install-recommends /tmp/stackd_*.deb")
            debian.run(f"/usr/lib/stackd/bin/python3 -I -c 'import {LIBRARIES}'")
            assert f"runs on aarch64 {locked_version('python', package)} " in deploy_from_git(debian)


def test_package_installs_beside_docker_ce_and_deploys_and_a_purge_leaves_only_the_data(debian, dist):
    debian.run(DOCKER_CE)
    debian.run("cd /tmp; apt-get install -y ./stackd_*.deb")
    debian.run("dpkg --verify stackd; dpkg --status docker-ce | grep 'ok installed'")
    debian.run("for program in git gpg haproxy nft restic ssh; do command -v $program; done")
    assert "linux-image" not in debian.run("dpkg --get-selections")
    debian.run(f"test ! -e /usr/bin/python3; /usr/lib/stackd/bin/python3 -I -c '{SYSTEM_DATA}'")
    debian.run(f"/usr/lib/stackd/bin/python3 -I -c 'import {LIBRARIES}'")
    with route53() as server:
        request = json.dumps(["route53", OPTIONS, {"challenge": ["present", "_acme-challenge.example.com", "proof"]}])
        debian.run(f"/usr/lib/stackd/bin/python3 -I -m stackd.ingress.lexicon_child <<<'{request}'", **server.environment)
        assert "proof" in server.record
    debian.run("cd /tmp; stackd new web; stackd validate -f web", PYTHONHOME="/nonexistent")
    version = json.loads(debian.run("stackd version -o json"))
    assert version["commit"] == build_commit()
    assert debian.run("dpkg-query --show --showformat '${Version}' stackd") == version["version"].replace(".dev", "~dev")
    assert [version[name] for name in ("python", "openssl")] == [
        locked_version(name, package_in(dist)) for name in ("python", "openssl")
    ]
    assert f"runs on {platform.machine()} {version['python']} " in deploy_from_git(debian)

    debian.run("mkdir -p /var/lib/stackd/process/volumes/data; touch /etc/default/stackd; apt-get purge -y stackd")
    left = debian.run("find /etc /usr /var/lib/stackd -name '*stackd*' -o -path '*/volumes/data'")
    assert left.split() == ["/var/lib/stackd", "/var/lib/stackd/process/volumes/data"]


def test_tar_archive_installs_as_documented_and_deploys(tmp_path, dist):
    package = package_in(dist)
    with minimal_debian("trixie", tmp_path / "root", package) as debian:
        debian.run("apt-get install -y --no-install-recommends ca-certificates git libseccomp2 netbase tzdata zstd")
        shutil.copy(package.with_suffix(".tar.zst"), debian.root / "tmp")
        steps = Page("getting-started/install.md")["Install the tar archive"].text
        debian.run(f"chmod 775 /usr/share; cd /tmp\n{steps}")
        assert debian.run("stat --format=%a /usr/share") == "775\n"
        debian.run(f"/usr/lib/stackd/bin/python3 -I -c '{SYSTEM_DATA}'")
        assert "runs on" in deploy_from_git(debian)
