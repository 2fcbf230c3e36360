"""Which way published ports take on this host: through rules of the kernel, or through a relay where it can't have them."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Network

from stackd.net.kernel import masquerade
from stackd.net.kernel.nftables import Nft, NftFailed, open_nft
from stackd.net.ports import rules as ports

_TRIAL = "stackd-trial"
_TRIAL_SUBNET = IPv4Network("192.0.2.0/24")
"""An example's addresses (RFC 5737)."""


@dataclass(frozen=True, slots=True)
class Publishing:
    """`nft` loads the rules; None: there is a relay, and `reason` says why. `way_out`: tasks reach other machines."""

    nft: Nft | None
    reason: str = ""
    way_out: bool = True

    @property
    def cost(self) -> str:
        """What tasks have to do without, as a sentence; "" if nothing."""
        if self.nft is not None:
            return ""
        lost = "" if self.way_out else ", and they reach no other machines, as the kernel translates no addresses"
        return f"tasks see this host's address in place of their clients'{lost}"

    def relays(self, host_ip: str) -> bool:
        """Whether a port published on `host_ip` takes the relay. Rules are for IPv4, as tasks have no other addresses."""
        return self.nft is None or ":" in host_ip


def find_publishing() -> Publishing:
    """Look for nftables, and try on the kernel all that our rules need: it may lack parts, or deny them in a container."""
    nft = open_nft()
    if nft is None:
        return _relay("neither libnftables nor the nft command is installed")
    try:
        nft.run(ports.table(_TRIAL, _TRIAL_SUBNET) + ports.drop_table(_TRIAL))  # one transaction, so nobody ever sees it
    except NftFailed as error:
        return _relay(f"the kernel refuses rules: {error.message}")
    return Publishing(nft)


def _relay(reason: str) -> Publishing:
    return Publishing(None, reason, way_out=masquerade.works())
