"""The weights and limits of a task's disk I/O, from Compose's `blkio_config`."""

from __future__ import annotations

from stackd.base.records import Record

MIN_WEIGHT, MAX_WEIGHT = 10, 1000


class DeviceWeight(Record):
    path: str
    weight: int


class DeviceRate(Record):
    """A limit for the block device at `path`, in bytes or operations per second."""

    path: str
    rate: int


class BlockIo(Record):
    """A task's share of disk bandwidth and its limits. Fields are named after the Compose keys; a `weight` of 0 is unset."""

    weight: int = 0
    weight_device: tuple[DeviceWeight, ...] = ()
    device_read_bps: tuple[DeviceRate, ...] = ()
    device_read_iops: tuple[DeviceRate, ...] = ()
    device_write_bps: tuple[DeviceRate, ...] = ()
    device_write_iops: tuple[DeviceRate, ...] = ()
