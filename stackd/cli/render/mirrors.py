"""Text output of mirrors, for `stackd status` and `stackd volume`. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.api.views import MirrorState, MirrorView, VolumeView
from stackd.base.formatting import format_binary_size
from stackd.cli.render.formats import table


def mirror_table(mirrors: Sequence[MirrorView]) -> str:
    rows = [
        (mirror.name, mirror.progress, mirror.primary, mirror.secondary, _usage(mirror), mirror.message) for mirror in mirrors
    ]
    return table(("MIRROR", "STATE", "PRIMARY", "SECOND COPY", "USED", "MESSAGE"), rows)


def mirror_cell(volume: VolumeView) -> str:
    """Format a copy's part in its mirror, such as "whole, with node2"."""
    mirror = volume.mirror
    if mirror is None:
        return ""
    if _is_left(volume, mirror):
        return "old copy"
    if mirror.state in (MirrorState.WHOLE, MirrorState.CATCHING_UP):
        return f"{mirror.progress}, with {mirror.secondary}"
    return mirror.progress


def mirror_details(volume: VolumeView) -> dict[str, str]:
    """Return the lines of `stackd volume inspect` about a copy's mirror."""
    mirror = volume.mirror
    if mirror is None:
        return {}
    if _is_left(volume, mirror):
        return {"Mirror": "an old copy, which is no longer kept up to date"}
    state = f"{mirror.progress}, on {' and '.join(filter(None, (mirror.primary, mirror.secondary)))}"
    return {
        "Mirror": f"{state}: {mirror.message}" if mirror.message else state,
        "Mirror size": _usage(mirror) + (f", for {mirror.name}" if len(mirror.volumes) > 1 else ""),
        "What to do": "; or ".join(mirror.choices) if mirror.has_fault else "",
    }


def _is_left(volume: VolumeView, mirror: MirrorView) -> bool:
    return not volume.used_by and volume.node in mirror.left_on


def _usage(mirror: MirrorView) -> str:
    return f"{mirror.used_percent}% of {format_binary_size(mirror.size_bytes)}"
