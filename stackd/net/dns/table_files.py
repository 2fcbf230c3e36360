"""The tables of a node as files, one for each network: for those who answer its tasks while there is no daemon (`standin`).

A line is a stack with a dot before it, addresses with commas between them ("-" for none), and the names that lead there.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

from stackd.base.ids import NetworkId
from stackd.net.desired_state import NetworkService
from stackd.net.dns.table import NetworkTable
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)


class Notes:
    """The files in `directory`. Not for use by two threads at once."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._versions: dict[NetworkId, int] = {}

    def path(self, network: NetworkId) -> Path:
        return self._directory / f"{quote(network, safe='')}.names"

    def take(self, network: NetworkId, table: NetworkTable) -> None:
        """Write a network's file if its table has changed. A full disk costs only those who read it later."""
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
            log.warning("names not on file: network=%s error=%s", network, error)
            return
        self._versions[network] = table.version


def _lines(service: NetworkService) -> Iterator[str]:
    """Names and addresses by the rules of `table`."""
    ready = [member.v4 for member in service.members if member.balanced]
    names = (*service.aliases, service.name)
    yield _line(service.stack, [service.v4] if service.v4 or service.v6 else ready, *names)
    yield _line(service.stack, ready, *(f"tasks.{name}" for name in names))
    for member in service.members:
        yield _line(service.stack, [member.v4], service.task_name(member), member.hostname or member.task_id[:12])


def _line(stack: str, addresses: list[str], *names: str) -> str:
    return f".{stack} {','.join(filter(None, addresses)) or '-'} {' '.join(names).lower()}\n"
