"""Tests of the settings that the process executor rejects, and of its error messages."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from stackd.agent.executor.base import TaskContext, check_executor
from stackd.agent.executor.process.plan.build import TaskAllocation, make_plan
from stackd.agent.executor.process.plan.unsupported import check_supported
from stackd.base.errors import TaskFault
from stackd.engine.state.values import NodeDescription
from stackd.spec.stack import CredentialSpec, Device, LogDriver, Mount, MountType, NetworkAttachment, NetworkSpec, Pool, Port
from tests.support.hosts.process_host import a_task

NODE = NodeDescription(hostname="host-1", os="linux", arch="aarch64")
PLACE = TaskAllocation(Path("/t"), "/", Path("/v"), Path("/h"), isolated=True, address="10.213.0.2", gateway="10.213.0.1")


def on(network: NetworkSpec | str, *, ports: tuple[Port, ...] = (), **attachment: Any) -> TaskContext:
    context = a_task("x", ports=ports)
    spec = network if isinstance(network, NetworkSpec) else NetworkSpec(name=network)
    joined = NetworkAttachment(network=spec.name, **attachment)
    return replace(context, spec=msgspec.structs.replace(context.spec, networks=(joined,)), networks={spec.name: spec})


def with_log(name: str, **options: str) -> TaskContext:
    context = a_task("x")
    log = LogDriver(name=name, options=tuple((key.replace("_", "-"), value) for key, value in sorted(options.items())))
    return replace(context, spec=msgspec.structs.replace(context.spec, log=log))


def fault_of(context: TaskContext, *, isolated: bool = True) -> TaskFault:
    with pytest.raises(TaskFault) as fault:
        check_supported(context, NODE, isolated=isolated)
    return fault.value


@pytest.mark.parametrize(
    ("container", "words"),
    [
        ({"runtime": "runsc"}, "runtime runsc"),
        ({"isolation": "hyperv"}, "only supported on Windows"),
        ({"credentials": CredentialSpec(file="c")}, "only supported on Windows"),
        ({"pull_policy": "always"}, "pull_policy always does not apply"),
        ({"platform": "linux/amd64"}, "this node is linux/arm64"),
        ({"platform": "windows"}, "this node is linux/arm64"),
        ({"devices": (Device(source="/dev/null", target="/dev/x", permissions="r"),)}, "permissions must be rwm"),
        ({"mounts": (Mount(type=MountType.IMAGE, source="i", target="/i"),)}, "bind mounts, local volumes and tmpfs"),
        ({"mounts": (Mount(type=MountType.TMPFS, target="/i", subpath="a"),)}, "can't have a subpath"),
    ],
)
def test_process_executor_rejects_unsupported_container_settings(container: dict[str, Any], words: str) -> None:
    fault = fault_of(a_task("x", **container))
    assert fault.code == "agent.process.unsupported"
    assert words in fault.message


def test_process_executor_accepts_settings_that_match_its_defaults() -> None:
    for container in ({"init": True}, {"pull_policy": "never"}, {"platform": "linux/arm64/v8"}, {"isolation": "default"}):
        check_supported(a_task("x", **container), NODE, isolated=True)


@pytest.mark.parametrize(
    "context",
    [
        on(NetworkSpec(name="lan", driver="macvlan")),
        on(NetworkSpec(name="six", ipv6=True)),
        on(NetworkSpec(name="own", pools=(Pool(subnet="10.0.0.0/24"),))),
        on(NetworkSpec(name="own", ipam_driver="other")),
        on("front", addresses=("10.0.0.9",)),
        on("front", driver_options=(("a", "b"),)),
    ],
)
def test_process_executor_rejects_network_settings_that_its_bridge_cannot_provide(context: TaskContext) -> None:
    assert fault_of(context).code == "agent.process.network"


def test_process_executor_rejects_unsupported_log_drivers_and_options() -> None:
    assert fault_of(with_log("syslog")).code == "agent.process.log_driver"
    assert fault_of(with_log("json-file", tag="x")).code == "agent.process.log_driver"


def test_log_size_and_file_count_follow_the_log_options() -> None:
    def size(context: TaskContext) -> tuple[int, int]:
        plan = make_plan(context, NODE, PLACE)
        return plan.log_bytes, plan.log_files

    assert size(a_task("x")) == (10_000_000, 3)
    assert size(with_log("json-file", max_size="5m", max_file="2")) == (5 << 20, 2)
    assert size(with_log("local", max_size="100kb")) == (100 << 10, 3)
    assert size(with_log("none"))[1] == 0
    for wrong in ({"max_size": "large"}, {"max_file": "0"}):
        with pytest.raises(TaskFault, match="max-size must be a size such as 10m"):
            size(with_log("json-file", **wrong))


def test_shared_propagation_requires_a_shared_mount_on_the_host(tmp_path: Path) -> None:
    mount = Mount(type=MountType.BIND, source=str(tmp_path), target="/m", propagation="rshared")
    if not any("shared:" in line.partition(" - ")[0] for line in Path("/proc/self/mountinfo").read_text().splitlines()):
        assert fault_of(a_task("x", mounts=(mount,))).code == "agent.process.propagation"
    check_supported(a_task("x", mounts=(msgspec.structs.replace(mount, propagation="rprivate"),)), NODE, isolated=True)


def test_bind_source_may_be_missing_with_create_host_path() -> None:
    mount = Mount(type=MountType.BIND, source="/no/such/place", target="/m", create_host_path=True)
    check_supported(a_task("x", mounts=(mount,)), NODE, isolated=True)


def test_volume_subpath_cannot_escape_the_volume() -> None:
    mount = Mount(type=MountType.VOLUME, source="v", target="/m", subpath="a/../../b")
    with pytest.raises(TaskFault, match="invalid subpath"):
        make_plan(a_task("x", mounts=(mount,)), NODE, PLACE)


@pytest.mark.parametrize(
    "container", [{"read_only": True}, {"cap_add": ("CHOWN",)}, {"dns_servers": ("1.1.1.1",)}, {"oom_score_adj": -1}]
)
def test_settings_that_need_namespaces_are_rejected_without_root(container: dict[str, Any]) -> None:
    assert fault_of(a_task("x", **container), isolated=False).code == "agent.process.needs_root"


def test_unprivileged_task_accepts_a_named_network_but_not_the_none_network() -> None:
    check_supported(on("front"), NODE, isolated=False)
    assert fault_of(on("none"), isolated=False).code == "agent.process.needs_root"


def test_host_networking_requires_equal_published_and_target_ports() -> None:
    check_supported(on("host", ports=(Port(target=80, published=80),)), NODE, isolated=True)
    assert fault_of(on("host", ports=(Port(target=80, published=81),))).code == "agent.process.port_map"


def test_process_executor_rejects_a_task_meant_for_another_executor() -> None:
    context = a_task("x")
    other = replace(context, spec=msgspec.structs.replace(context.spec, executor="docker"))
    with pytest.raises(TaskFault) as fault:
        check_executor(other, "process")
    assert fault.value.code == "agent.executor.other"
    check_executor(context, "process")
