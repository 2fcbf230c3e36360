"""Each file of `make dist`, and an installation from a git URL, deploys from git outside the checkout."""

import subprocess

import pytest

from tests.integration.install.conftest import ROOT, run
from tests.support.hosts.node import running_node

pytestmark = [pytest.mark.long, pytest.mark.needs("git", "debootstrap"), pytest.mark.timeout(900)]

STACK = "name: shop\nx-stackd: {executor: process}\nservices: {web: {image: busybox, command: [sleep, '999']}}\n"


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dist")
    subprocess.run(["make", "dist", f"DIST={folder}"], cwd=ROOT, check=True)
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=folder).count(": OK") == 3
    return folder


@pytest.fixture(params=["whl", "deb", "git"])
def program(request, dist, install, tmp_path):
    if request.param == "git":
        return [request.getfixturevalue("programs") / "stackd"]
    (file,) = dist.glob(f"*.{request.param}")
    if request.param == "whl":
        return [install(str(file)) / "stackd"]
    run("dpkg-deb", "--extract", file, tmp_path)
    return [tmp_path / "usr/lib/stackd/bin/python3", "-I", tmp_path / "usr/bin/stackd"]


def test_installed_stackd_deploys_a_commit(program, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with running_node("process", started=False) as node:
        node.write("stack.yaml", STACK)
        for words in (("init", "--initial-branch=main"), ("add", "."), ("commit", "--message=first")):
            run("git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words, cwd=node.source)
        node.program, node.follows = program, ("--git", node.source.as_uri())
        node.start().converged("shop_web")
        assert node.status().sources[0].seen == run("git", "rev-parse", "HEAD", cwd=node.source).strip()
