"""Each file of `make dist`, and an installation from a git URL, deploys from git outside the checkout."""

import pytest

from tests.integration.install.conftest import package_in, run
from tests.support.hosts.node import running_node

pytestmark = [pytest.mark.long, pytest.mark.needs("git", "debootstrap"), pytest.mark.timeout(900)]

ELF_MACHINE_OFFSET = 18
STACK = "name: shop\nx-stackd: {executor: process}\nservices: {web: {image: busybox, command: [sleep, '999']}}\n"


def test_checksums_cover_the_sdist_the_wheel_the_packages_and_the_tar_archives(dist):
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=dist).count(": OK") == 6


@pytest.mark.parametrize(("architecture", "elf_machine"), [("amd64", 62), ("arm64", 183)])
def test_package_has_an_interpreter_and_libraries_only_for_its_architecture(dist, tmp_path, architecture, elf_machine):
    package = package_in(dist, architecture)
    assert run("dpkg-deb", "--field", package, "Architecture").strip() == architecture
    run("dpkg-deb", "--extract", package, tmp_path)
    home = tmp_path / "usr/lib/stackd"
    binaries = [home / "bin/python3", *home.glob("lib/*.so.*"), *home.rglob("*.so")]
    assert {path.read_bytes()[ELF_MACHINE_OFFSET] for path in binaries} == {elf_machine}


@pytest.fixture(params=["whl", "deb", "git"])
def program(request, dist, install, tmp_path):
    if request.param == "git":
        return [request.getfixturevalue("programs") / "stackd"]
    if request.param == "whl":
        (wheel,) = dist.glob("*.whl")
        return [install(str(wheel)) / "stackd"]
    run("dpkg-deb", "--extract", package_in(dist), tmp_path)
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
