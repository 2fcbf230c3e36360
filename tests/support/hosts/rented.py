"""What a rented server has, and a tidy test host lacks: cloud-init's files, and a Docker Hub that denies unknown names.

That Docker Hub is a mock on the host's own loopback, and has no images. `make test-current` makes every server of a laptop
such a host.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from stackd.daemon.roles.tag_lookup import DISABLE_VARIABLE
from stackd.images.endpoints import _API_HOSTS
from stackd.images.reference import DEFAULT_REGISTRY
from tests.support.hosts.namespaces import Host
from tests.support.pki.certificates import Authority
from tests.support.servers.registry import PublicRegistry

ARE_SERVERS_RENTED = bool(os.environ.get("STACKD_RENTED_SERVERS"))

ROOT_KEY_OPTIONS = (
    "no-port-forwarding,no-agent-forwarding,no-X11-forwarding,"
    r"""command="echo 'Please login as the user \"ubuntu\" rather than the user \"root\".';echo;sleep 1;exit 142" """
)
"""What cloud-init puts before root's key on images that have another user. It sleeps longer."""

_HUB_NAME = _API_HOSTS[DEFAULT_REGISTRY]
_HUB_ADDRESS = "127.0.9.1"
_TO_HUB = """
table ip hub {{
  chain output {{ type nat hook output priority -100; ip daddr {address} tcp dport 443 dnat to {target}; }}
}}
"""
"""Leaves the port 443 free for the proxy."""


@contextmanager
def rented_server(host: Host, folder: Path, name: str, site: str) -> Iterator[tuple[str, ...]]:
    """Yield the command prefix for the programs of a server that its owner has named like the `site`."""
    folder.mkdir()
    authority = Authority(folder)
    hosts = folder / "hosts"
    hosts.write_text(f"127.0.1.1 {site} {name}\n127.0.0.1 localhost\n{_HUB_ADDRESS} {_HUB_NAME}\n")
    hub = PublicRegistry().serving(authority.issue("hub", host=_HUB_NAME))
    with ExitStack() as exits:
        target = host.call(lambda: exits.enter_context(hub))
        host.run("nft", _TO_HUB.format(address=_HUB_ADDRESS, target=target))
        own_hosts = ("unshare", "--mount", "--propagation=slave", "sh", "-ec", 'mount --bind "$0" /etc/hosts; exec "$@"')
        yield (*own_hosts, str(hosts), "env", "-u", DISABLE_VARIABLE, f"SSL_CERT_FILE={authority.certificate}")
