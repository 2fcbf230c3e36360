"""Tells whether an nftables table still has its rules, without touching it.

Loading the table again to be sure isn't harmless. The transaction is atomic, but a packet that is under way can miss both the
old and the new chains, and its connection is refused.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import lru_cache

from stackd.net.kernel import namespaces
from stackd.net.kernel.filter_table import without_expiring
from stackd.net.kernel.nftables import NftFailed, open_nft


def has_drifted(run: Callable[[str], str], table: str, ruleset: str) -> bool:
    """Return True if `table`, such as "ip stackd0", differs from what `ruleset` creates. `run` runs nft commands in the table's
    network namespace. Raises OSError or NftFailed.
    """
    return _list_objects(run, table) != _expected_objects(table, ruleset)


@lru_cache(maxsize=8)
def _expected_objects(table: str, ruleset: str) -> frozenset[str]:
    """Load the rules in an empty network namespace, because nft doesn't list them as they were written."""
    with namespaces.anonymous() as descriptor:
        nft = open_nft(f"/proc/self/fd/{descriptor}")
        if nft is None:
            raise NftFailed("neither libnftables nor the nft command is installed")
        with closing(nft):
            nft.run(ruleset)
            return _list_objects(nft.run, table)


def _list_objects(run: Callable[[str], str], table: str) -> frozenset[str]:
    """Return the text of each chain, set and map. Their order depends on when they were added, and has no effect."""
    try:
        listing = without_expiring(run(f"list table {table}"))
    except NftFailed:
        return frozenset()  # the table doesn't exist
    body = "\n".join(listing.splitlines()[1:-1])
    return frozenset(body.split("\n\n"))
