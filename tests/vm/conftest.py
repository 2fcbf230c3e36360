"""Fixtures of the tests on virtual machines, which are collected only if STACKD_VM is set, as by `make test-vm`.

The modules run in the order of their names and share the guests, because a boot takes minutes. With STACKD_VM_KEEP=1, the
guests keep running afterwards, and the next run uses them as they are.
"""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest

from tests.vm.guest import AS_NEIGHBOR, NAMESPACE, Guest, create_network, remove_network
from tests.vm.image import CHECKOUT, GATEWAY, Image
from tests.vm.lab import Lab

collect_ignore_glob = [] if os.environ.get("STACKD_VM") else ["test_*.py"]

_DIRECTORY = CHECKOUT / "build/vm"
_OWN_BOOT = frozenset(("small_server", "new_server"))
"""The fixtures that boot node1 themselves."""

_PROGRAMS = ("busybox", "curl", "debootstrap", "git", "ip", "mke2fs", "qemu-img", "qemu-system-x86_64", "ssh")


@pytest.fixture(scope="session")
def package():
    found = list(CHECKOUT.glob("stackd_*.deb"))
    assert len(found) == 1, "run `make deb` first"
    assert os.geteuid() == 0, "these tests need root"
    missing = [name for name in _PROGRAMS if not shutil.which(name)]
    assert not missing, f"install {', '.join(missing)}; see docs/development/testing.md"
    return found[0]


@pytest.fixture(scope="session")
def lab(request, package, tmp_path_factory):
    """The guests, in whatever state earlier tests have left them."""
    image = Image(_DIRECTORY / "image")
    guests = [Guest(number, image, _DIRECTORY) for number in (1, 2)]
    keeps = bool(os.environ.get("STACKD_VM_KEEP"))
    if not (keeps and os.path.exists(f"/run/netns/{NAMESPACE}")):
        for guest in guests:
            guest.destroy()
        image.build(package)
    try:
        create_network()
        if any(_OWN_BOOT.isdisjoint(item.fixturenames) for item in request.session.items):
            guests[0].power_on()
        if any("worker" in item.fixturenames for item in request.session.items):
            guests[1].power_on()
        yield Lab(*guests, tmp_path_factory.mktemp("lab"))
    finally:
        for guest in guests:
            guest.save_journal()
            if not keeps:
                guest.destroy()
        if not keeps:
            remove_network()


@pytest.fixture(scope="session")
def manager(lab):
    lab.start_manager()
    return lab.manager


@pytest.fixture(scope="session")
def worker(lab, manager):
    lab.join_worker()
    return lab.worker


@pytest.fixture(scope="session")
def outside_url(lab, tmp_path_factory):
    """The URL of a page on the guests' gateway that says "outside"."""
    site = tmp_path_factory.mktemp("site")
    (site / "index.html").write_text("outside\n")
    with subprocess.Popen([*AS_NEIGHBOR, "busybox", "httpd", "-f", "-p", f"{GATEWAY}:8000", "-h", site]) as server:
        yield f"http://{GATEWAY}:8000/"
        server.terminate()
