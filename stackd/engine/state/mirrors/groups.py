"""Finds the volumes that belong in one mirror, because services tie them together."""

from __future__ import annotations

from dataclasses import dataclass, field

from stackd.engine.state.model import Service
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.view import View
from stackd.engine.state.volumes.external_volumes import is_external
from stackd.spec.stack import Mount
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind


@dataclass(slots=True)
class VolumeGroup:
    """Volumes that move together, with the services that mount them. Normally they are in one mirror, or will be."""

    volumes: list[str] = field(default_factory=list)
    services: list[Service] = field(default_factory=list)
    mirrors: list[Mirror] = field(default_factory=list)

    @property
    def wanted_bytes(self) -> int:
        """Return the largest size that one of the services asks for, or 0 if none has the key."""
        return max((service.settings.mirror_bytes for service in self.services), default=0)


def may_be_mirrored(view: View, service: Service, mount: Mount) -> bool:
    """Return True for a named volume whose directory stackd manages, or which is in a mirror already."""
    if mount_kind(mount) is not MountKind.LOCAL_VOLUME or "{{" in mount.source:
        return False
    if view.mirror_of(mount.source) is not None:
        return True
    return not mount.driver_options and not is_external(view, service, mount.source)


def has_mirrors(view: View) -> bool:
    """Return True if the cluster has a mirror, or a service that asks for one."""
    return bool(view.mirrors) or bool(view.services_with_mirror_key())


def volume_groups(view: View, *, as_submitted: bool = False) -> list[VolumeGroup]:
    """Return a group for each mirror that isn't retired, and for each that the services ask for.

    With `as_submitted`, the services have their newest versions, even if those are still queued.
    """
    if not has_mirrors(view):
        return []
    services = [service.submitted if as_submitted else service for service in view.services.values()]
    links = _Links(view, services)
    seeds = [name for mirror in view.mirrors.values() if not mirror.is_retired for name in mirror.names]
    seeds += [name for service in services if service.settings.mirror_bytes for name in links.own_volumes(service)]
    groups: list[VolumeGroup] = []
    for name in sorted(seeds):
        if not any(name in group.volumes for group in groups):
            groups.append(links.group_of(name))
    return groups


class _Links:
    """The volumes of each lasting service, and the services of each volume."""

    def __init__(self, view: View, services: list[Service]) -> None:
        self._view = view
        self._users: dict[str, list[Service]] = {}
        self._own: dict[str, list[str]] = {}
        for service in services:
            stored = view.specs.get(service.spec)
            if stored is None or service.removing or service.one_off is not None:
                continue
            for mount in stored.spec.container.mounts:
                if mount_kind(mount) is MountKind.LOCAL_VOLUME:
                    self._users.setdefault(mount.source, []).append(service)
                if may_be_mirrored(view, service, mount):
                    self._own.setdefault(service.id, []).append(mount.source)

    def own_volumes(self, service: Service) -> list[str]:
        return self._own.get(service.id, [])

    def group_of(self, volume: str) -> VolumeGroup:
        volumes = [volume]
        services: dict[str, Service] = {}
        mirrors: dict[str, Mirror] = {}
        for name in volumes:  # the list grows
            linked: list[str] = []
            for service in self._users.get(name, ()):
                services[service.name] = service
                linked += self.own_volumes(service)
            if (mirror := self._view.mirror_of(name)) is not None:
                mirrors[mirror.id] = mirror
                linked += mirror.names
            volumes += [other for other in dict.fromkeys(linked) if other not in volumes]
        return VolumeGroup(
            volumes=sorted(volumes),
            services=[services[name] for name in sorted(services)],
            mirrors=[mirrors[key] for key in sorted(mirrors)],
        )
