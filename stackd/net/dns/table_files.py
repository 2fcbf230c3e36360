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
    """The DNS table files in `directory`. Not thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._versions: dict[NetworkId, int] = {}

    def path(self, network: NetworkId) -> Path:
        return self._directory / f"{quote(network, safe='')}.names"

    def save(self, network: NetworkId, table: DnsTable) -> None:
        """Write a network's DNS table to disk if it has changed. Errors such as a full disk are only logged: only the fallback
        DNS server reads the file.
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
    """Yield a service's lines for the on-disk DNS table, with the same naming rules as the in-memory table."""
    ready = [member.v4 for member in service.members if member.balanced]
    names = (*service.aliases, service.name)
    yield _line(service.stack, [service.v4] if service.v4 or service.v6 else ready, *names)
    yield _line(service.stack, ready, *(f"tasks.{name}" for name in names))
    for member in service.members:
        yield _line(service.stack, [member.v4], service.task_name(member), member.hostname or member.task_id[:12])


def _line(stack: str, addresses: list[str], *names: str) -> str:
    return f".{stack} {','.join(filter(None, addresses)) or '-'} {' '.join(names).lower()}\n"
