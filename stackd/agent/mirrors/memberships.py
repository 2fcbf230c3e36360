"""The node's durable list of the volumes that belong to mirrors. It keeps tasks off them before any manager has spoken."""

from __future__ import annotations

import asyncio
import enum
import logging
from pathlib import Path

import msgspec

from stackd.util.files import write_atomic
from stackd.util.shielding import in_thread

log = logging.getLogger(__name__)


class Stage(enum.StrEnum):
    ARRIVING = "arriving"
    """The plain volume is being copied into the mirror, or has been. It must not change until the cluster has decided."""
    INSIDE = "inside"
    MOVED_OUT = "moved-out"
    """The plain volume is a copy of the mirrored one. Neither may change until the cluster has decided."""


class Membership(msgspec.Struct, frozen=True):
    mirror: str
    stage: Stage
    token: str = ""
    """While ARRIVING: only a copy with this token was made after the plain volume's last change."""


class Memberships:
    """The membership of each volume, by its name. Without `file`, the node can hold no mirror."""

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._saving = asyncio.Lock()
        self.by_volume = {} if file is None else _read(file)

    def stage_of(self, volume: str) -> Stage | None:
        membership = self.by_volume.get(volume)
        return None if membership is None else membership.stage

    def volumes_of(self, mirror: str) -> list[str]:
        return sorted(name for name, membership in self.by_volume.items() if membership.mirror == mirror)

    async def set(self, volume: str, membership: Membership | None) -> None:
        """Store or delete a volume's membership. It takes effect once it is durable. Raises OSError."""
        async with self._saving:
            if self.by_volume.get(volume) == membership:
                return
            changed = {name: one for name, one in self.by_volume.items() if name != volume}
            if membership is not None:
                changed[volume] = membership
            await in_thread(lambda: self._save(changed))

    def _save(self, changed: dict[str, Membership]) -> None:
        assert self._file is not None
        write_atomic(self._file, msgspec.json.encode(changed), durable=True)
        self.by_volume = changed


def _read(file: Path) -> dict[str, Membership]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[str, Membership])
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.DecodeError) as error:  # each task's assignment names its mirrored volumes too
        log.warning("failed to read the list of mirrored volumes: file=%s error=%s", file, error)
        return {}
