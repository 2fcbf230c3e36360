"""Rewrites a container's /etc/hosts and /etc/resolv.conf to use stackd's addresses and DNS server.

Docker writes both files at container start, and stackd edits them before the container's program runs. All other settings from
dockerd and the service are preserved.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.agent.executor.docker.network.attachments import needs_docker_names
from stackd.agent.executor.lifecycle import service_names
from stackd.agent.executor.network.hosts_files import host_resolv_conf, own_names, stackd_resolv_conf
from stackd.net.dns.sockets import ADDRESS
from stackd.net.dns.upstream import nameservers

_DOCKER_FALLBACK_SERVERS = frozenset({"8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844"})
"""The public DNS servers that Docker writes to resolv.conf if containers can't reach the host's resolvers. stackd ignores them,
because its DNS server can reach the host's resolvers.
"""


def rewrite_etc_files(context: TaskContext, container: ContainerInfo) -> tuple[str, ...]:
    """Rewrite /etc/hosts and /etc/resolv.conf of a container whose program is waiting for network setup. Raises OSError.

    Return the upstream DNS servers that the service or dockerd configures, or () to use the host's.
    """
    address = next((one.v4.partition("/")[0] for one in context.assignment.attachments if one.v4), "")
    if container.hosts_file and address:
        path = Path(container.hosts_file)
        docker_address = container.addresses[0][0].partition("/")[0] if container.addresses else ""
        names = own_names(container.hostname, context.spec.container.domainname) + service_names(context)
        _overwrite(path, rewrite_hosts(path.read_text(), names, docker_address, address))
    if not container.resolver_file:
        return ()
    path = Path(container.resolver_file)
    before = path.read_text()
    _overwrite(path, stackd_resolv_conf(ADDRESS, (), (), before))
    if needs_docker_names(context):
        return (ADDRESS,)  # Docker's resolver, which forwards to the service's own servers
    return upstream_servers(before, host_resolv_conf(reachable=False), context.spec.container.dns_servers)


def forget_resolv_conf(container: ContainerInfo) -> None:
    """Make Docker write a stopped container's resolv.conf anew. It would keep stackd's, which lacks dockerd's servers."""
    if container.resolver_file:
        Path(container.resolver_file).unlink(missing_ok=True)
        Path(f"{container.resolver_file}.hash").unlink(missing_ok=True)


def override_resolv_conf(container: ContainerInfo, backup: Path) -> tuple[str, ...]:
    """Point a running container's resolv.conf at stackd, and save the original at `backup`. Raises OSError.

    Return the upstream DNS servers that the container or dockerd configures, or () to use the host's.
    """
    if not container.resolver_file:
        return ()
    path = Path(container.resolver_file)
    if not backup.exists():
        backup.write_text(path.read_text())
    before = backup.read_text()
    if ADDRESS in nameservers(before):
        return (ADDRESS,)  # Docker's embedded DNS server listens there, and resolves its own networks
    _overwrite(path, stackd_resolv_conf(ADDRESS, (), (), before))
    return upstream_servers(before, host_resolv_conf(reachable=False), ())


def restore_resolv_conf(resolver_file: str, backup: Path) -> None:
    """Restore a container's original resolv.conf. Errors are ignored, because the container may be gone."""
    if backup.exists():
        with suppress(OSError):
            if resolver_file:
                _overwrite(Path(resolver_file), backup.read_text())
        backup.unlink()


def rewrite_hosts(text: str, hostname: str, docker_address: str, address: str) -> str:
    """Return a hosts file that maps the container's hostname to its overlay `address` instead of its Docker address."""
    lines = [line for line in text.splitlines() if not docker_address or line.split()[:1] != [docker_address]]
    return "\n".join([*lines, f"{address}\t{hostname}"]) + "\n"


def upstream_servers(text: str, host: str, service: tuple[str, ...]) -> tuple[str, ...]:
    """Return the custom upstream DNS servers: the service's, else those in Docker's resolv.conf `text`.

    Return () if that file names only the host's resolvers or Docker's fallback servers.
    """
    named = tuple(server for server in nameservers(text) if server != ADDRESS)
    return service or (() if set(named) <= {*nameservers(host), *_DOCKER_FALLBACK_SERVERS} else named)


def _overwrite(path: Path, text: str) -> None:
    """Replace the content of one of Docker's files, but never create it: that would make a concurrent `docker rm` fail."""
    with path.open("r+") as file:
        file.write(text)
        file.truncate()
