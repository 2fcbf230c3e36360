"""Chooses how this host publishes ports: with nftables rules, or with a userspace relay if nftables is unavailable."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Network

from stackd.engine.state.values import NodeWarning
from stackd.net.kernel import masquerade
from stackd.net.kernel.nftables import Nft, NftFailed, open_nft
from stackd.net.ports import rules

_NOT_INSTALLED = "neither libnftables nor the nft command is installed"
_KERNEL_HINT = "reboot if the kernel was updated; otherwise use a kernel with nftables and NAT"

_PROBE_TABLE = "stackd-trial"
_PROBE_SUBNET = IPv4Network("192.0.2.0/24")
"""Documentation subnet (RFC 5737), used to probe nftables support."""


@dataclass(frozen=True, slots=True)
class PortBackend:
    """The mechanism for publishing ports on this host: nftables DNAT rules or a userspace proxy.

    `nft` loads the rules. If it is None, the proxy is used and `reason` says why. `has_egress` is True if tasks can reach other
    machines.
    """

    nft: Nft | None
    reason: str = ""
    has_egress: bool = True

    @property
    def limitations(self) -> str:
        """Describe what tasks lose because this host publishes ports through a userspace proxy, such as seeing client
        addresses. Return "" if it uses nftables.
        """
        if self.nft is not None:
            return ""
        lost = "" if self.has_egress else ", and cannot reach other machines because the kernel does not support NAT"
        return f"tasks see this host's address instead of the client's address{lost}"

    @property
    def warnings(self) -> tuple[NodeWarning, ...]:
        """Return the node's warning if published ports use the userspace proxy."""
        if self.nft is not None:
            return ()
        effect = f"its published ports use a userspace relay, its networks do not reach other nodes, and {self.limitations}"
        hint = "install nftables (`apt-get install nftables`)" if self.reason == _NOT_INSTALLED else _KERNEL_HINT
        return (NodeWarning(code="net.mode.relay", effect=effect, cause=self.reason, hint=hint),)

    def needs_relay(self, host_ip: str) -> bool:
        """Return True if a port published on `host_ip` needs a userspace proxy: nftables is unavailable, or the address is
        IPv6. The DNAT rules cover only IPv4, because tasks have only IPv4 addresses on the bridge.
        """
        return self.nft is None or ":" in host_ip


def detect_port_backend() -> PortBackend:
    """Choose how this host publishes ports: with nftables if the kernel accepts a trial of stackd's rules, otherwise with a
    userspace proxy. The kernel may lack some features, or deny them in a container.
    """
    nft = open_nft()
    if nft is None:
        return _relay(_NOT_INSTALLED)
    try:
        nft.run(
            rules.render_table(_PROBE_TABLE, _PROBE_SUBNET) + rules.drop_table(_PROBE_TABLE)
        )  # one transaction, so the table is never visible
    except NftFailed as error:
        nft.close()
        return _relay(f"the kernel rejected the rules: {error.message}")
    return PortBackend(nft)


def _relay(reason: str) -> PortBackend:
    return PortBackend(None, reason, has_egress=masquerade.is_supported())
