"""Manager addresses. A manager listens on three consecutive ports:

    base        gRPC with mTLS, for nodes and remote users
    base + 1    Raft, for the other managers
    base + 2    the join protocol, for new nodes

Only the base port is configured, stored or shown; the other two are derived from it.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import ip_address

from stackd.base.errors import StackdError

DEFAULT_PORT = 2377
_MAX_BASE_PORT = 65535 - 2


@dataclass(frozen=True, slots=True)
class ManagerAddress:
    """A manager's address. `host` is a host name or an IP address (IPv6 without brackets). `port` is its gRPC port; Raft and
    node joins use the next two ports.
    """

    host: str
    port: int = DEFAULT_PORT

    @classmethod
    def parse(cls, text: str, default_port: int = DEFAULT_PORT) -> ManagerAddress:
        """Parse `HOST[:PORT]`, where IPv6 is bare or written as `[HOST]:PORT`. Raises StackdError("api.address.bad")."""
        host, port = _split(text.strip(), str(default_port))
        if not host or not port.isdigit() or not 0 < int(port) <= _MAX_BASE_PORT:
            raise StackdError(
                "api.address.bad",
                f'"{text}" is not a valid address',
                hint=f"use HOST[:PORT], with a port up to {_MAX_BASE_PORT}",
            )
        return cls(host, int(port))

    @classmethod
    def of_consensus(cls, text: str) -> ManagerAddress:
        """Return a manager's gRPC address, given its Raft address, whose port is one higher. Raises
        StackdError("api.address.bad").
        """
        address = cls.parse(text)
        return cls(address.host, address.port - 1)

    @classmethod
    def of_joiners(cls, text: str) -> ManagerAddress:
        """Return a manager's gRPC address, given its address for joining nodes, whose port is two higher."""
        host, port = _split(text, str(DEFAULT_PORT + 2))
        return cls(host, int(port) - 2)

    def __str__(self) -> str:
        return self._with_port(self.port)

    @property
    def consensus(self) -> str:
        return self._with_port(self.port + 1)

    @property
    def joiners(self) -> str:
        return self._with_port(self.port + 2)

    def _with_port(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"{self.host}:{port}"


def ip_version(host: str) -> int:
    """Return 4 or 6 for an IP address, and 0 for a name."""
    try:
        return ip_address(host).version
    except ValueError:
        return 0


def listens_on(listen_host: str, host: str) -> bool:
    """Return False if a server on the wildcard `listen_host` doesn't answer at `host`, because their IP versions differ."""
    return {ip_version(listen_host), ip_version(host)} != {4, 6}


def _split(text: str, default_port: str) -> tuple[str, str]:
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        return host if bracket else "", rest.removeprefix(":") if rest else default_port
    if text.count(":") > 1:
        return text, default_port
    host, colon, port = text.partition(":")
    return host, port if colon else default_port
