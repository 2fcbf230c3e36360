"""Reads a service's `blkio_config`, which is passed to the container runtime as it is."""

from __future__ import annotations

from collections.abc import Callable

from stackd.spec.read import keys
from stackd.spec.stack.block_io import MAX_WEIGHT, MIN_WEIGHT, BlockIo, DeviceRate, DeviceWeight
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.amounts import number_or_text
from stackd.spec.yaml.value import Keys, Value


def read_block_io(value: Value) -> BlockIo:
    fields = value.fields(keys.BLOCK_IO)
    return BlockIo(
        weight=fields.read("weight", _weight, 0),
        weight_device=fields.read("weight_device", _weights, ()),
        device_read_bps=fields.read("device_read_bps", _rates, ()),
        device_read_iops=fields.read("device_read_iops", _rates, ()),
        device_write_bps=fields.read("device_write_bps", _rates, ()),
        device_write_iops=fields.read("device_write_iops", _rates, ()),
    )


def _weight(value: Value) -> int:
    return value.integer(MIN_WEIGHT, MAX_WEIGHT)


def _weights(value: Value) -> tuple[DeviceWeight, ...]:
    weights = _per_device(value, keys.DEVICE_WEIGHT, "weight", _weight)
    return tuple(DeviceWeight(path=path, weight=weight) for path, weight in weights)


def _rates(value: Value) -> tuple[DeviceRate, ...]:
    rates = _per_device(value, keys.DEVICE_RATE, "rate", lambda field: number_or_text(field, shorthand.byte_size, 0))
    return tuple(DeviceRate(path=path, rate=rate) for path, rate in rates)


def _per_device(value: Value, known: Keys, name: str, read: Callable[[Value], int]) -> list[tuple[str, int]]:
    """Read a list of mappings, each with a device's `path` and the number `name`."""
    found = []
    for item in value.items():
        fields = item.fields(known)
        if "path" in fields and name in fields:
            found.append((fields["path"].sound_text(shorthand.absolute_path), read(fields[name])))
        elif item.is_mapping():
            item.meaning_error("spec.device.bad", f"{item.path} is incomplete", f"set both path and {name}")
    return found
