"""The DNS tables on disk, one file per network, for the fallback server that runs while the daemon is down.

Each line has a dot and the stack, comma-separated addresses ("-" for none), a name that resolves to them, and the
service's claim to that name. The first line has only a dot and the network's name.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from stackd.base.ids import NetworkId, ServiceId
from stackd.net.desired_state import NetworkMember, NetworkService
from stackd.net.dns.precedence import FULL_NAME, Claim, claim_to, format_claim
from stackd.net.dns.table import DnsTable
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)


class _ServiceText(NamedTuple):
    """A service's part of a file, and its tasks' lines for reuse after the next change."""

    service: NetworkService
    text: str
    task_lines: Mapping[NetworkMember, str]


class DnsTableFiles:
    """Writer of the files in `directory` that hold each network's DNS names, so that they can still be resolved while the
    daemon is down. Not thread-safe.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._versions: dict[NetworkId, int] = {}
        self._texts: dict[NetworkId, dict[ServiceId, _ServiceText]] = {}

    def path(self, network: NetworkId) -> Path:
        return self._directory / f"{quote(network, safe='')}.names"

    def save(self, network: NetworkId, table: DnsTable) -> None:
        """Write a network's DNS names to disk if they have changed. Errors such as a full disk are only logged, because the
        file is needed only to answer queries while the daemon is down.
        """
        if self._versions.get(network) == table.version:
            return
        path, known = self.path(network), self._texts.get(network, {})
        texts = self._texts[network] = {one.id: _service_text(one, known.get(one.id)) for one in table.services}
        try:
            if text := "".join(one.text for one in texts.values()):
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_atomic(path, f". {table.name.lower() or '-'}\n{text}".encode())
            else:
                path.unlink(missing_ok=True)
        except OSError as error:
            log.warning("failed to save the DNS table to disk: network=%s error=%s", network, error)
            return
        self._versions[network] = table.version

    def forget(self, network: NetworkId) -> None:
        self._versions.pop(network, None)
        self._texts.pop(network, None)


def _service_text(service: NetworkService, known: _ServiceText | None) -> _ServiceText:
    """Return the lines that describe a service in its network's DNS file: the addresses for its names, for `tasks.NAME`, and
    for each of its tasks. Unchanged lines are taken from `known`.
    """
    if known is not None and known.service is service:
        return known
    before = known.task_lines if known and known.service.identity == service.identity else {}
    task_lines = {member: before.get(member) or _task_line(service, member) for member in service.members}
    ready = [member.v4 for member in service.listed]
    own = "".join(
        _line(service.stack, addresses, prefix + name, claim_to(service, name))
        for prefix, addresses in (("", [service.v4] if service.v4 or service.v6 else ready), ("tasks.", ready))
        for name in dict.fromkeys((*service.aliases, service.name))
    )
    absent = sorted({*service.hostnames}.difference(member.hostname for member in service.members))
    own += "".join(_line(service.stack, [], name, claim_to(service, name)) for name in absent)
    return _ServiceText(service, own + "".join(task_lines.values()), task_lines)


def _task_line(service: NetworkService, member: NetworkMember) -> str:
    own = _line(service.stack, [member.v4], service.task_name(member), (FULL_NAME, ()))
    return own + _line(service.stack, [member.v4], member.hostname or member.task_id[:12], claim_to(service, member.hostname))


def _line(stack: str, addresses: list[str], name: str, claim: Claim) -> str:
    """Return one line of a table file. The name is quoted, so that a space or a line break in it adds no other name."""
    return (
        f".{stack} {','.join(filter(None, addresses)) or '-'} {quote(name.lower().removesuffix('.'))} {format_claim(claim)}\n"
    )
