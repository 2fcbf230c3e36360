"""Finds the services that work only on one host together, and what ties them (design/volumes). Read-only.

Groups are derived from the specs, and never stored. A service that asks to be spread belongs to none.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from functools import cached_property
from pathlib import PurePosixPath
from typing import NamedTuple

from stackd.base.ids import ServiceId
from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.host_policy import is_within
from stackd.engine.state.model import OVERLAY, Service
from stackd.engine.state.services.member_groups import peers_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import host_folders, persistent_volumes
from stackd.spec.stack import TaskSpec

_BRIDGE = "bridge"


class TieKind(enum.StrEnum):
    BRIDGE = "bridge network"
    FOLDER = "host folder"
    VOLUME = "volume"
    NAMESPACE = "network namespace of"
    STACK = "Compose stack"


class Member(NamedTuple):
    service: Service
    spec: TaskSpec


class Tie(NamedTuple):
    """An object that exists on one host only, and the services that share it."""

    kind: TieKind
    name: str
    members: Sequence[Member]


class HostGroups:
    """The ties between services in one state of the cluster, computed on demand for each stack."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._ties: dict[str, list[Tie]] = {}
        self._ties_by_service: dict[ServiceId, list[Tie]] = {}

    def group_of(self, service: Service, *, whole_stack: bool = True) -> list[Member]:
        """Return the services that are tied to `service`, also through others, and itself. Return none if it has no tie.

        A one-off command gets the group of its service. Without `whole_stack`, belonging to one Compose stack doesn't count.
        """
        found: dict[ServiceId, Member] = {}
        seen: set[tuple[TieKind, str, ServiceId]] = set()
        queue = [(service.one_off and self._view.service_named(service.one_off.service)) or service]
        for one in queue:
            self.ties_of(one.stack)
            for kind, name, members in self._ties_by_service.get(one.id, ()):
                if (key := (kind, name, members[0].service.id)) not in seen and (whole_stack or kind is not TieKind.STACK):
                    seen.add(key)
                    queue += [other for other, _ in members if other.id not in found]
                    found |= {member.service.id: member for member in members}
        return list(found.values())

    def ties_of(self, stack: str) -> list[Tie]:
        """Return the ties of a stack's services. Only those of bridge networks reach into other stacks."""
        if stack not in self._ties:
            members = self._members(self._view.services_of_stack(stack))
            bridges = sorted({name for _, spec in members for name in self._networks(spec, _BRIDGE)})
            ties = (
                *_ties_within(self._view, stack, members),
                *(self._bridges[name] for name in bridges if name in self._bridges),
            )
            self._ties[stack] = [tie for tie in ties if len(tie.members) > 1]
            for tie in self._ties[stack]:
                for service, _ in tie.members:
                    if service.stack == stack:
                        self._ties_by_service.setdefault(service.id, []).append(tie)
        return self._ties[stack]

    @cached_property
    def _bridges(self) -> dict[str, Tie]:
        """Return the tie of each bridge network, unless all its services also share an overlay network."""
        users: dict[str, list[Member]] = {}
        for member in self._members(list(self._view.services.values())):
            for name in self._networks(member.spec, _BRIDGE):
                users.setdefault(name, []).append(member)
        return {
            name: Tie(TieKind.BRIDGE, name, members)
            for name, members in users.items()
            if not set.intersection(*(self._networks(spec, OVERLAY) for _, spec in members))
        }

    def _networks(self, spec: TaskSpec, driver: str) -> set[str]:
        rows = (self._view.networks.get(one.network) for one in spec.networks)
        return {row.name for row in rows if row is not None and row.spec.driver == driver}

    def _members(self, services: list[Service]) -> list[Member]:
        return [
            Member(service, row.spec)
            for service in sorted(services, key=lambda service: service.name)
            if not service.removing and service.one_off is None and service.settings.mode not in GLOBAL_MODES
            if (row := self._view.specs.get(service.spec)) is not None
            if service.settings.replicas <= 1 or not (row.spec.placement.spread or row.spec.placement.max_per_node)
        ]


def _ties_within(view: View, stack: str, members: Sequence[Member]) -> Iterator[Tie]:
    yield Tie(
        TieKind.STACK,
        stack,
        [one for one in members if one.service.settings.stays_together and not peers_of(view, one.service)],
    )
    # Under Swarm's rules, replicas expect a volume on each node, or a folder on a file server.
    local = [one for one in members if one.service.settings.replicas <= 1 or one.spec.lifecycle]
    written = {mount.source for one in local for mount in host_folders(one.spec) if not mount.read_only}
    mounted = {mount.source for one in local for mount in host_folders(one.spec)}
    users: dict[tuple[TieKind, str], list[Member]] = {}
    for one in local:
        folders = {
            path
            for mount in host_folders(one.spec)
            for path in (mount.source, *map(str, PurePosixPath(mount.source).parents))
            if path in (written if mount.read_only else mounted)
        }
        folders |= {mount.source for mount in host_folders(one.spec) if any(is_within(path, mount.source) for path in written)}
        for key in (
            (TieKind.NAMESPACE, f"{stack}_{one.spec.network_of}" if one.spec.network_of else one.service.name),
            *((TieKind.VOLUME, name) for name in persistent_volumes(one.spec)),
            *((TieKind.FOLDER, path) for path in sorted(folders)),
        ):
            users.setdefault(key, []).append(one)
    yield from (Tie(kind, name, sharing) for (kind, name), sharing in users.items() if "{{" not in name)
