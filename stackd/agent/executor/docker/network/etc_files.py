"""What a container's /etc/hosts and /etc/resolv.conf say. The engine writes them when it starts the container; before its
program begins we have them lead to us, and leave everything else as the engine's owner and the service want it."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.records import Container
from stackd.agent.executor.network.hosts_files import host_resolver, own_resolver
from stackd.net.dns.sockets import ADDRESS
from stackd.net.dns.upstream import nameservers

_LAST_RESORT = frozenset({"8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844"})
"""What Docker takes where the host's resolvers are out of a container's reach. They aren't out of ours."""


def point_to_us(context: TaskContext, container: Container) -> tuple[str, ...]:
    """Change the files of a container that waits; the resolvers that it, or the engine's owner, wants in place of the host's.
    Raises OSError."""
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
    """Have a container that runs already ask us for names; the resolvers that it, or the engine's owner, wants in place of the
    host's. What its file said before is `kept` for the way back. Raises OSError."""
    if not container.resolver_file:
        return ()
    path = Path(container.resolver_file)
    if not kept.exists():
        kept.write_text(path.read_text())
    before = kept.read_text()
    if ADDRESS in nameservers(before):
        return (ADDRESS,)  # the engine answers there, with names of its own networks
    path.write_text(own_resolver(ADDRESS, (), (), before))
    return wanted_servers(before, host_resolver(reachable=False), ())


def lead_back(resolver_file: str, kept: Path) -> None:
    """Undo that. Fine if the container is gone."""
    if kept.exists():
        with suppress(OSError):
            if resolver_file:
                Path(resolver_file).write_text(kept.read_text())
        kept.unlink()


def hosts(text: str, hostname: str, engines: str, address: str) -> str:
    """A hosts file in which the container's own name stands for the address at which others find it, not for the `engines`."""
    kept = [line for line in text.splitlines() if not engines or line.split()[:1] != [engines]]
    return "\n".join([*kept, f"{address}\t{hostname}"]) + "\n"


def wanted_servers(text: str, host: str, service: tuple[str, ...]) -> tuple[str, ...]:
    """Whom a resolv.conf of the engine names that is neither the `host`'s own resolver nor Docker's choice."""
    named = tuple(server for server in nameservers(text) if server != ADDRESS)
    return service or (() if set(named) <= {*nameservers(host), *_LAST_RESORT} else named)
