"""Divides copies into the groups that are backed up at one moment (design/volumes). No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Mapping

from stackd.engine.state.status import Volume


def backup_groups(copies: Mapping[Volume, Hashable]) -> list[list[Volume]]:
    """Group the copies that one replica mounts, and those that are linked through such copies.

    `copies` maps each to its terms, such as its settings. Only copies with equal terms go together.
    """
    alike: defaultdict[Hashable, list[list[Volume]]] = defaultdict(list)
    for copy, terms in copies.items():
        groups = alike[copy.node_id, terms]
        linked = [group for group in groups if any(set(copy.holders) & set(one.holders) for one in group)]
        groups[:] = [group for group in groups if group not in linked]
        groups.append([*(one for group in linked for one in group), copy])
    return [group for groups in alike.values() for group in groups]
