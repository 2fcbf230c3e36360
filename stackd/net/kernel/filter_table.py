"""An nftables table of packet filters that is kept in its desired state.

Set elements are changed in place. Replacing the whole table could let a packet see the old rules with emptied sets.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from stackd.net.kernel.nftables import Nft, NftFailed, RulesetWatcher, open_nft


@dataclass(frozen=True, slots=True)
class Filter:
    """The desired contents of an nftables table: the definitions of its sets and chains, and the elements of each set by
    name.
    """

    definitions: str = ""
    elements: Mapping[str, frozenset[str]] = field(default_factory=dict)


NO_FILTER = Filter()


class FilterTable:
    """Loads one nftables table and restores it after external changes. `table` is its family and name, such as "inet
    stackd_members". Not thread-safe.
    """

    def __init__(self, table: str) -> None:
        self._table = table
        self._nft: Nft | None = None
        self._watcher: RulesetWatcher | None = None
        self._loaded: Filter | None = None
        """The nftables rules and set elements that are loaded in the kernel, or None if that is unknown."""
        self._listing: list[str] = []
        self._generation = -1

    def load(self, wanted: Filter) -> None:
        """Load rules and set elements into the nftables table, unless they are loaded already. `NO_FILTER` deletes the table.
        Raises OSError or NftFailed.
        """
        before = self._loaded
        if wanted == before:
            return
        self._loaded = None
        if before is None and wanted == NO_FILTER and not self._list():
            self._loaded = wanted
            return
        if before is None or not self._change_elements(before, wanted):
            self.run(render_table(self._table, wanted))
        self._loaded, self._listing, self._generation = wanted, self._list(), self._read_generation()

    def _change_elements(self, before: Filter, wanted: Filter) -> bool:
        """Change the loaded table in place. Return False if it has to be replaced instead."""
        if before.definitions != wanted.definitions or self._has_drifted():
            return False
        try:
            self.run(render_changes(self._table, before, wanted))
        except NftFailed:  # another program has changed the table since the check; any other cause fails the replacement too
            return False
        return True

    def repair(self) -> bool:
        """Reload the nftables table if another program has changed it, and return True in that case. Raises OSError or
        NftFailed.
        """
        loaded = self._loaded
        if loaded is None or loaded == NO_FILTER or not self._has_drifted():
            return False
        self.run(render_table(self._table, loaded))
        self._generation, self._listing = self._read_generation(), self._list()
        return True

    def run(self, ruleset: str) -> str:
        """Run nftables commands and return their output. Raises NftFailed."""
        self._nft = self._nft or open_nft()
        if self._nft is None:
            raise NftFailed("neither libnftables nor the nft command is installed")
        return self._nft.run(ruleset)

    def close(self) -> None:
        """Close the sockets and leave the table in place."""
        if self._nft is not None:
            self._nft.close()
        if self._watcher is not None:
            self._watcher.close()
        self._nft = self._watcher = None

    def _has_drifted(self) -> bool:
        """Return True if the kernel's nftables table differs from what was last loaded. To save time, the table is read only if
        the host's ruleset generation has changed.
        """
        generation = self._read_generation()
        if generation == self._generation:
            return False
        if self._list() != self._listing:
            return True
        self._generation = generation
        return False

    def _read_generation(self) -> int:
        self._watcher = self._watcher or RulesetWatcher()
        return self._watcher.generation()

    def _list(self) -> list[str]:
        try:
            return sorted(without_expiring(self.run(f"list table {self._table}")).replace(",", " ").split())
        except NftFailed:
            return []  # the table doesn't exist


def without_expiring(listing: str) -> str:
    """Return a table's listing without the set elements that packets have added, and their number. They are no drift."""
    return re.sub(r"\s*elements = \{[^}]*? expires [^}]*\}|\s*# count \d+", "", listing)


def render_table(table: str, wanted: Filter) -> str:
    """Return the nft commands that replace a table's contents with `wanted`, or delete the table for `NO_FILTER`."""
    created = f"table {table} {{\n{wanted.definitions}}}\n" if wanted.definitions else ""
    return f"add table {table}\ndelete table {table}\n{created}{render_changes(table, NO_FILTER, wanted)}"


def render_changes(table: str, before: Filter, after: Filter) -> str:
    """Return the nft commands that change a table's set elements from those of `before` to those of `after`."""
    text = ""
    for name, new in after.elements.items():
        old = before.elements.get(name, frozenset())
        for verb, elements in (("delete", old - new), ("add", new - old)):
            if elements:
                text += f"{verb} element {table} {name} {{ {', '.join(sorted(elements))} }}\n"
    return text
