"""Options that depend on the host's kernel reach Docker Engine, and the process executor refuses them."""

from __future__ import annotations

import pytest

from stackd.agent.executor.docker.engine.container_config import create_body
from stackd.agent.executor.process.plan.unsupported import check_supported
from stackd.base.errors import TaskFault
from stackd.engine.state.values import NodeDescription
from stackd.spec.stack.block_io import BlockIo, DeviceRate
from tests.support.builders.docker import a_context

LIMITED = BlockIo(device_write_iops=(DeviceRate(path="/dev/sda", rate=30),))


@pytest.mark.parametrize(
    ("key", "value", "field", "sent"),
    [
        ("blkio_config", LIMITED, "BlkioDeviceWriteIOps", [{"Path": "/dev/sda", "Rate": 30}]),
        ("cgroup_parent", "batch.slice", "CgroupParent", "batch.slice"),
        ("cpu_rt_period", 9, "CpuRealtimePeriod", 9),
        ("cpu_rt_runtime", 8, "CpuRealtimeRuntime", 8),
        ("oom_kill_disable", True, "OomKillDisable", True),
        ("storage_opt", (("size", "1G"),), "StorageOpt", {"size": "1G"}),
    ],
)
def test_docker_only_option_is_sent_to_docker_and_refused_by_the_process_executor(key, value, field, sent):
    context = a_context(None, **{key: value})
    assert create_body(context, "d", ())["HostConfig"][field] == sent
    with pytest.raises(TaskFault, match=f"{key} requires the Docker executor"):
        check_supported(context, NodeDescription(hostname="a"), isolated=True)
