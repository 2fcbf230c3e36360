"""Rewrites a container's /etc/hosts and /etc/resolv.conf to use stackd's addresses and DNS server.

Docker writes both files at container start, and stackd edits them before the container's program runs. All other settings from
dockerd and the service are preserved.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.records import Container
from stackd.agent.executor.network.hosts_files import host_resolver, own_resolver
from stackd.net.dns.sockets import ADDRESS
from stackd.net.dns.upstream import nameservers

_LAST_RESORT = frozenset({"8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844"})
"""The public DNS servers that Docker falls back to if containers can't reach the host's resolvers. stackd can reach those."""


def point_to_us(context: TaskContext, container: Container) -> tuple[str, ...]:
    """Rewrite the files of a container that waits at the start gate. Raises OSError.

    Return the upstream DNS servers that the service or dockerd configures, or () to use the host's.
    """
    address = next((one.v4.partition("/")[0] for one in context.assignment.attachments if one.v4), "")
    if container.hosts_file and address:
        path = Path(container.hosts_file)
        engines = container.addresses[0][0].partition("/")[0] if container.addresses else ""
        path.write_text(hosts(path.read_text(), container.hostname, engines, address))
    if not container.resolver_file:
        return ()
    path = Path(container.resolver_file)
    before = path.read_text()
    path.write_text(own_resolver(ADDRESS, (), (), before))
    return wanted_servers(before, host_resolver(reachable=False), context.spec.container.dns_servers)


def lead_to_us(container: Container, kept: Path) -> tuple[str, ...]:
    """Point a running container's resolv.conf at stackd, and save the original at `backup`. Raises OSError.

    Return the upstream DNS servers that the container or dockerd configures, or () to use the host's.
    """
    if not container.resolver_file:
        return ()
    path = Path(container.resolver_file)
    if not kept.exists():
        kept.write_text(path.read_text())
    before = kept.read_text()
    if ADDRESS in nameservers(before):
        return (ADDRESS,)  # Docker's embedded DNS server listens there, and resolves its own networks
    path.write_text(own_resolver(ADDRESS, (), (), before))
    return wanted_servers(before, host_resolver(reachable=False), ())


def lead_back(resolver_file: str, kept: Path) -> None:
    """Restore a container's original resolv.conf. Errors are ignored, because the container may be gone."""
    if kept.exists():
        with suppress(OSError):
            if resolver_file:
                Path(resolver_file).write_text(kept.read_text())
        kept.unlink()


def hosts(text: str, hostname: str, engines: str, address: str) -> str:
    """Return a hosts file that maps the container's hostname to its overlay `address` instead of its Docker address."""
    lines = [line for line in text.splitlines() if not engines or line.split()[:1] != [engines]]
    return "\n".join([*lines, f"{address}\t{hostname}"]) + "\n"


def wanted_servers(text: str, host: str, service: tuple[str, ...]) -> tuple[str, ...]:
    """Return the custom upstream DNS servers: the service's, else those in Docker's resolv.conf `text`.

    Return () if that file names only the host's resolvers or Docker's fallback servers.
    """
    named = tuple(server for server in nameservers(text) if server != ADDRESS)
    return service or (() if set(named) <= {*nameservers(host), *_LAST_RESORT} else named)
