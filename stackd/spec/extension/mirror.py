"""Reads the size in `x-stackd.volumes.mirror`."""

from __future__ import annotations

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


def _read(value: Value) -> int:
    """Read a mirror's size, and round it up to whole mebibytes."""
    size = number_or_text(value, shorthand.byte_size, SMALLEST_MIRROR)
    if not SMALLEST_MIRROR <= size <= LARGEST_MIRROR:
        message = f"{value.name()}: {SIZE_RULE}, not {format_exact_size(size)}"
        value.meaning_error("spec.size.bad", message, "give the room that the volumes need, with a unit, such as 20GiB")
    return -(-size // MIB) * MIB


MIRROR_SIZE = Kind(_read, {"anyOf": [{"$ref": "#/definitions/size"}]}, render=format_exact_size)
