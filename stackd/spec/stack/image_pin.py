"""The build that a service's image tag stood for when the service was defined. No I/O.

A local image is pinned by its ID on each node, because nodes that build for themselves get different IDs.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from stackd.base.records import Pairs
from stackd.spec.stack import TaskSpec


@dataclass(frozen=True, slots=True)
class ImagePin:
    """A registry's `digest`, or the `local_ids` of an image that exists only on nodes, by node ID. It is false if it has
    neither, and each node then uses its own tag.
    """

    digest: str = ""
    local_ids: Pairs = ()

    def __bool__(self) -> bool:
        return bool(self.digest or self.local_ids)

    def difference(self, other: ImagePin) -> tuple[str, str] | None:
        """Return this build and that of `other`, or None if they are the same. A node that only one of two local pins records
        makes no difference.
        """
        if not (self.local_ids and other.local_ids):
            return None if self == other else (self._first_build(), other._first_build())
        other_ids = dict(other.local_ids)
        for node, image_id in self.local_ids:
            if other_ids.get(node, image_id) != image_id:
                return image_id, other_ids[node]
        return None

    def _first_build(self) -> str:
        return self.local_ids[0][1] if self.local_ids else self.digest


NO_PIN = ImagePin()


def pin_of(spec: TaskSpec) -> ImagePin:
    """Return the build that a spec is pinned to."""
    return ImagePin(spec.container.digest, spec.container.local_ids)


def with_pin(spec: TaskSpec, pin: ImagePin) -> TaskSpec:
    """Return `spec` pinned to another build, or `spec` itself if it already has that pin."""
    if spec.container.digest == pin.digest and spec.container.local_ids == pin.local_ids:
        return spec
    return replace(spec, container=replace(spec.container, digest=pin.digest, local_ids=pin.local_ids))
