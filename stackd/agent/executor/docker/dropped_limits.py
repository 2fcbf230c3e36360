"""Finds the limits that Docker has dropped. If the kernel lacks a controller, Docker creates the container without them."""

from __future__ import annotations

from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.block_io import BlockIo


def dropped_limits(spec: TaskSpec, container: ContainerInfo) -> tuple[str, ...]:
    """Return the stack file keys of the limits that `spec` sets and the container lacks. Docker refuses `cpus` instead."""
    limits = spec.limits
    block_io = spec.container.blkio_config or BlockIo()
    requests = (
        ("memory", "Memory", limits.memory_bytes),
        ("memswap_limit", "MemorySwap", limits.memory_swap_bytes > 0),
        ("pids", "PidsLimit", limits.pids > 0),
        ("cpu_shares", "CpuShares", limits.cpu_shares),
        ("cpuset", "CpusetCpus", limits.cpuset),
        ("blkio_config.weight", "BlkioWeight", block_io.weight),
        ("blkio_config.weight_device", "BlkioWeightDevice", block_io.weight_device),
        ("blkio_config.device_read_bps", "BlkioDeviceReadBps", block_io.device_read_bps),
        ("blkio_config.device_read_iops", "BlkioDeviceReadIOps", block_io.device_read_iops),
        ("blkio_config.device_write_bps", "BlkioDeviceWriteBps", block_io.device_write_bps),
        ("blkio_config.device_write_iops", "BlkioDeviceWriteIOps", block_io.device_write_iops),
    )
    return tuple(key for key, field, is_requested in requests if is_requested and field not in container.host_settings)
