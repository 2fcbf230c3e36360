"""Expands Compose's `volumes_from` to the mounts that the other service lists.

Docker copies the mounts of a running container. Tasks are replaced one by one, so only named volumes and host paths can be
shared here, and not the anonymous volumes of a container or its image.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import Located, MountDocument, ServiceDocument, StackDocument
from stackd.spec.nodes import shortened
from stackd.spec.stack import MountType

MAX_DEPTH = 16
"""Maximum length of a chain of `volumes_from`."""

_OWN_MOUNTS = "define the volume at the top level, and mount it in each service"

Mounts = tuple[Located[MountDocument], ...]


def with_inherited_volumes(document: StackDocument, problems: PathProblems) -> StackDocument:
    """Return `document` with the mounts of each `volumes_from` added to the service's `volumes`."""
    expander = _Expander(document, problems)
    changed = {
        name: replace(service, volumes=expander.mounts_of(service, ()))
        for name, service in document.services.items()
        if service.volumes_from
    }
    return replace(document, services=document.services | changed) if changed else document


class _Expander:
    def __init__(self, document: StackDocument, problems: PathProblems) -> None:
        self._document = document
        self._problems = problems
        self._known: dict[str, Mounts] = {}

    def mounts_of(self, service: ServiceDocument, chain: tuple[str, ...]) -> Mounts:
        """Return the mounts that a service inherits through `volumes_from`, overridden by its own.

        `chain` has the services that inherit from it.
        """
        if service.name not in self._known:
            inherited = {
                mount.value.target: mount
                for index in range(len(service.volumes_from))
                for mount in self._inherited(service, index, (*chain, service.name))
            }
            own = {mount.value.target for mount in service.volumes}
            self._known[service.name] = (*(one for target, one in inherited.items() if target not in own), *service.volumes)
        return self._known[service.name]

    def _inherited(self, service: ServiceDocument, index: int, chain: tuple[str, ...]) -> Mounts:
        text, path = service.volumes_from[index], f"{service.path}.volumes_from.{index}"
        is_read_only = text.endswith(":ro")
        other = self._document.service_for(text.removesuffix(":ro").removesuffix(":rw"))
        if other is None:
            message = f'{path}: "{shortened(text)}" is not a service of this stack'
            self._problems.error("spec.reference.undefined", message, path, _OWN_MOUNTS)
            return ()
        if other.name in chain or len(chain) > MAX_DEPTH:
            message = f"{path}: volumes_from forms a cycle, or a chain of more than {MAX_DEPTH} services"
            self._problems.error("spec.dependency.cycle", message, path, _OWN_MOUNTS)
            return ()
        mounts = [one for one in self.mounts_of(other, chain) if one.value.type != MountType.TMPFS]
        if not mounts or not all(one.value.source for one in mounts):
            message = (
                f'{path}: only named volumes and host paths that "{other.name}" lists can be shared, not anonymous volumes'
            )
            self._problems.error("spec.key.unsupported", message, path, _OWN_MOUNTS)
        return tuple(replace(one, value=replace(one.value, read_only=one.value.read_only or is_read_only)) for one in mounts)
