"""Guests as the servers of tests/integration/install. Their only way out is a relay to the package mirrors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.hosts.booted_debian import MEMORY_BYTES, BootedDebian, package_mirrors
from tests.support.hosts.debian_tree import DebianTree
from tests.support.hosts.namespaces import Host
from tests.vm.guest import NAMESPACE, Guest, create_network, remove_network
from tests.vm.image import CHECKOUT, GATEWAY, Image

_RELAY_SUBNET = "10.88.9"


class _Gateway(Host):
    @property
    def address(self) -> str:
        return GATEWAY


_GATEWAY = _Gateway(0, NAMESPACE)


@contextmanager
def guest_network() -> Iterator[Host]:
    """Provide the guests' network, and the host on which tests are their neighbor."""
    assert not Path("/run/netns", NAMESPACE).exists(), f"the guests of another run still use the namespace {NAMESPACE}"
    create_network()
    try:
        _GATEWAY.run("ip", "route", "add", "local", f"{_RELAY_SUBNET}.0/24", "dev", "lo")
        yield _GATEWAY
    finally:
        remove_network()


@contextmanager
def guest_servers(tree: DebianTree, count: int, folder: Path, public_key: str) -> Iterator[list[BootedDebian]]:
    """Boot guests from a server's tree, and let the key log in as root. Their disks and logs stay in `folder`."""
    image = Image(CHECKOUT / "build/vm" / tree.root.name)
    image.copy_from(tree)
    with ExitStack() as exits:
        exits.enter_context(package_mirrors(_GATEWAY, image.tree.root, _RELAY_SUBNET, hook="prerouting"))
        image.write_disk()
        guests = [Guest(number, image, folder) for number in range(1, count + 1)]
        for guest in guests:
            exits.callback(guest.power_off)
            exits.callback(guest.save_journal)
            guest.power_on(MEMORY_BYTES >> 20)
        for guest in guests:
            guest.wait_for_boot()
            guest.run("cat >>.ssh/authorized_keys", stdin=public_key.encode())
        yield [BootedDebian(guest.address, guest.command) for guest in guests]
