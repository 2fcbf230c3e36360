"""The sizes that messages propose for a mirror, as lines that can be pasted. Read-only."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.spec.extension.mirror import LARGEST_MIRROR, MIB

GIB = 1 << 30
_USUAL_BYTES = 10 * GIB


def mirror_key(size_bytes: int) -> str:
    size = f"{size_bytes // MIB}MiB" if size_bytes % GIB else f"{size_bytes // GIB}GiB"
    return f"`x-stackd: {{volumes: {{mirror: {size}}}}}`"


def size_with_room(data_bytes: int) -> int:
    """Return a size that some data would half fill."""
    return min(LARGEST_MIRROR, -(-2 * data_bytes // GIB) * GIB)


def proposed_size(view: View, copies: Iterable[Volume]) -> int:
    return max(_USUAL_BYTES, size_with_room(known_bytes(view, copies)))


def known_bytes(view: View, copies: Iterable[Volume]) -> int:
    """Return how much data some volumes are known to have, from their last backups and from the reports of filling disks."""
    total = 0
    for copy in copies:
        status = view.node_statuses.get(copy.node_id)
        consumers = filter(None, (disk.largest for disk in status.description.disks)) if status is not None else ()
        measured = next((consumer.size_bytes for consumer in consumers if consumer.name == copy.name), 0)
        total += measured or (copy.backup.size_bytes if copy.backup is not None else 0)
    return total
