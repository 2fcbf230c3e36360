"""The DNS tables on disk, one file per network, for the fallback server that runs while the daemon is down.

Each line has a dot and the stack, comma-separated addresses ("-" for none), and the names that resolve to them.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

from stackd.base.ids import NetworkId
from stackd.net.desired_state import NetworkService
from stackd.net.dns.table import DnsTable
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)


class DnsTableFiles:
    """Writer of the files in `directory` that hold each network's DNS names, so that they can still be resolved while the
    daemon is down. Not thread-safe.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._versions: dict[NetworkId, int] = {}

    def path(self, network: NetworkId) -> Path:
        return self._directory / f"{quote(network, safe='')}.names"

    def save(self, network: NetworkId, table: DnsTable) -> None:
        """Write a network's DNS names to disk if they have changed. Errors such as a full disk are only logged, because the
        file is needed only to answer queries while the daemon is down.
        """
        if self._versions.get(network) == table.version:
            return
        path = self.path(network)
        try:
            if text := "".join(line for service in table.services for line in _lines(service)):
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_atomic(path, text.encode())
            else:
                path.unlink(missing_ok=True)
        except OSError as error:
            log.warning("failed to save the DNS table to disk: network=%s error=%s", network, error)
            return
        self._versions[network] = table.version


def _lines(service: NetworkService) -> Iterator[str]:
    """Yield the lines that describe a service in its network's DNS file: the addresses for its names, for `tasks.NAME`, and for
    each of its tasks.
    """
    ready = [member.v4 for member in service.members if member.balanced]
    names = (*service.aliases, service.name)
    yield _line(service.stack, [service.v4] if service.v4 or service.v6 else ready, *names)
    yield _line(service.stack, ready, *(f"tasks.{name}" for name in names))
    for member in service.members:
        own_names = f"{service.task_name(member)} {member.hostname or member.task_id[:12]}"
        yield f".{service.stack} {member.v4 or '-'} {own_names.lower()}\n"


def _line(stack: str, addresses: list[str], *names: str) -> str:
    return f".{stack} {','.join(filter(None, addresses)) or '-'} {' '.join(names).lower()}\n"
