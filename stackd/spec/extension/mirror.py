"""Reads the size in `x-stackd.volumes.mirror`."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.base.formatting import format_exact_size
from stackd.spec.extension.kinds import Kind
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.amounts import number_or_text
from stackd.spec.yaml.value import Value

MIB = 1 << 20

SMALLEST_MIRROR = 128 * MIB
"""A smaller filesystem would consist largely of its journal."""

LARGEST_MIRROR = 2 << 40
"""Both copies are written in full at their creation, and compared in full after a reboot."""


SIZE_RULE = "a mirror has between 128MiB and 2TiB"


def is_mirror_size(size: int) -> bool:
    return SMALLEST_MIRROR <= size <= LARGEST_MIRROR and not size % MIB


def mirror_size(text: str) -> int:
    """Parse a mirror's size, and round it up to whole mebibytes."""
    size = shorthand.byte_size(text)
    if not SMALLEST_MIRROR <= size <= LARGEST_MIRROR:
        message = f'{SIZE_RULE}, not "{text}"'
        raise StackdError("spec.size.bad", message, hint="give the room that the volumes need, with a unit, such as 20GiB")
    return -(-size // MIB) * MIB


def _read(value: Value) -> int:
    return number_or_text(value, mirror_size, 0)


MIRROR_SIZE = Kind(
    _read,
    {"anyOf": [{"type": "integer", "minimum": SMALLEST_MIRROR, "maximum": LARGEST_MIRROR}, {"type": "string"}]},
    render=format_exact_size,
)
