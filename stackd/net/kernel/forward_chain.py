"""Accept rules for our bridge on hosts whose iptables FORWARD chain drops by default.

Docker sets the FORWARD policy to DROP, and an accept in one nftables table can't override a drop in another. So two rules are
inserted into DOCKER-USER, or at the top of FORWARD if that chain is missing. They are added with `iptables`, in either its
legacy or its nft variant.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from stackd.net.kernel.nftables import Nft, NftFailed

_LEGACY_TABLES = Path("/proc/net/ip_tables_names")
_DIRECTIONS = ("-i", "-o")


def allow_forwarding(nft: Nft | None, bridge: str) -> None:
    """Accept forwarded packets to and from `bridge` if the FORWARD policy is DROP. Idempotent and cheap to repeat."""
    if not _may_drop(nft):
        return
    rules = _iptables("-S").splitlines()
    if "-P FORWARD DROP" not in rules:
        return
    chain = "DOCKER-USER" if "-N DOCKER-USER" in rules else "FORWARD"
    for direction in _DIRECTIONS:
        if f"-A {chain} {direction} {bridge} -j ACCEPT" not in rules:
            _iptables("-I", chain, direction, bridge, "-j", "ACCEPT")


def revoke_forwarding(nft: Nft | None, bridge: str) -> None:
    """Delete the accept rules for `bridge` from all chains."""
    if not _may_drop(nft):
        return
    for rule in _iptables("-S").splitlines():
        if rule.startswith("-A ") and rule.endswith(tuple(f" {direction} {bridge} -j ACCEPT" for direction in _DIRECTIONS)):
            _iptables("-D", *rule.split()[1:])


def _may_drop(nft: Nft | None) -> bool:
    """Return True if the host's iptables rules may drop forwarded packets: the FORWARD chain has a drop policy, or nftables
    can't tell, as with legacy iptables. This check avoids running `iptables` needlessly.
    """
    if nft is None:
        return True
    if _LEGACY_TABLES.exists() and "filter" in _LEGACY_TABLES.read_text().split():
        return True
    try:
        return "policy drop" in nft.run("list chain ip filter FORWARD")
    except NftFailed:
        return False  # the chain doesn't exist


def _iptables(*arguments: str) -> str:
    command = shutil.which("iptables") or shutil.which("iptables", path="/usr/sbin:/sbin")
    if command is None:
        return ""
    return subprocess.run([command, "-w", *arguments], capture_output=True, text=True, check=False).stdout
