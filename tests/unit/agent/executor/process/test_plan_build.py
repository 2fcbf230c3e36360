"""Tests of translating a task spec into a monitor plan."""

from __future__ import annotations

import marshal
import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.exit_status import stop_signal
from stackd.agent.executor.monitor.plan import MonitorPlan, encode_plan
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.plan.build import DEFAULT_PATH, TaskAllocation, hosts_of, make_plan
from stackd.agent.executor.process.plan.unsupported import check_supported
from stackd.base.errors import TaskFault
from stackd.base.ids import BlobDigest
from stackd.engine.state.values import NodeDescription
from stackd.spec.stack import FileRef, Healthcheck, Mount, MountType, Port
from tests.support.hosts.process_host import a_task

PLACE = TaskAllocation(
    directory=Path("/state/tasks/t"),
    lower="/",
    volumes=Path("/state/volumes"),
    hidden=Path("/state"),
    isolated=True,
    address="10.213.0.2",
)
NODE = NodeDescription(hostname="host-1", os="linux", arch="x86_64")
PLAIN = replace(PLACE, isolated=False, address="")


def plan(context: TaskContext, place: TaskAllocation = PLACE) -> MonitorPlan:
    check_supported(context, NODE, isolated=place.isolated)
    return make_plan(context, NODE, place)


def test_task_argv_is_the_entrypoint_followed_by_the_command() -> None:
    assert plan(a_task("b", "c", entrypoint=("a",))).argv == ("a", "b", "c")


def test_task_on_the_hosts_filesystem_inherits_the_daemons_path_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/opt/python/bin:/usr/bin")
    assert f"PATH={DEFAULT_PATH}:/opt/python/bin" in plan(a_task("a")).env
    assert f"PATH={DEFAULT_PATH}" in plan(a_task("a"), replace(PLACE, lower="/state/roots/x")).env
    assert "PATH=/mine" in plan(a_task("a", env=("PATH=/mine",))).env


def test_task_on_the_hosts_filesystem_starts_in_an_empty_working_directory() -> None:
    """A file server that serves its working directory must not expose the host's files."""
    assert plan(a_task("a")).working_dir == "/tmp"
    assert plan(a_task("a"), replace(PLACE, lower="/state/roots/x")).working_dir == "/"
    assert plan(a_task("a"), PLAIN).working_dir == "/state/tasks/t/home"
    assert plan(a_task("a", working_dir="/srv")).working_dir == "/srv"


def test_hostname_defaults_to_the_short_task_id() -> None:
    context = a_task("a")
    assert plan(context).hostname == context.id[:12]
    named = plan(a_task("a", hostname="box"))
    assert named.hostname == "box"
    assert "HOSTNAME=box" in named.env
    assert "10.213.0.2\tbox\n" in hosts_of(a_task("a", hostname="box"), NODE, PLACE)


def test_relative_config_and_secret_targets_use_the_docker_default_directories() -> None:
    config = FileRef(source="c", target="motd", digest=BlobDigest("c"))
    secret = FileRef(source="s", target="key", uid="7", gid="8", mode=0o400, digest=BlobDigest("s"))
    files = plan(a_task("a", configs=(config,), secrets=(secret,), files={"c": b"1", "s": b"2"})).files
    assert [(file.target, file.data, file.uid, file.gid, file.mode) for file in files] == [
        ("/motd", b"1", "0", "0", 0o444),
        ("/run/secrets/key", b"2", "7", "8", 0o400),
    ]


def test_task_mounts_are_resolved_to_source_paths_on_the_host(tmp_path: Path) -> None:
    mounts = (
        Mount(type=MountType.BIND, source=str(tmp_path), target="/a", read_only=True),
        Mount(type=MountType.VOLUME, source="shop_db", target="/b"),
        Mount(type=MountType.VOLUME, target="/c"),
        Mount(type=MountType.TMPFS, target="/d", size_bytes=5),
    )
    made = plan(a_task("a", mounts=mounts)).mounts[1:]
    assert [mount.source for mount in made] == [
        os.path.realpath(tmp_path),
        "/state/volumes/shop_db/_data",
        "/state/tasks/t/volumes/2",
        "",
    ]
    assert (made[0].read_only, made[3].size_bytes) == (True, 5)


def test_new_volume_is_populated_from_an_image_but_not_from_the_hosts_filesystem() -> None:
    """The host's files at the mount target are not image content and must not be copied."""
    named = Mount(type=MountType.VOLUME, source="v", target="/etc")
    (_, mount) = plan(a_task("a", mounts=(named,))).mounts
    assert mount.fill is False
    (_, mount) = plan(a_task("a", mounts=(named,)), replace(PLACE, lower="/state/roots/x")).mounts
    assert mount.fill is True


@pytest.mark.parametrize("name", ["../etc", ".hidden", "a/b"])
def test_volume_name_cannot_escape_the_volumes_directory(name: str) -> None:
    with pytest.raises(TaskFault, match="invalid volume name"):
        plan(a_task("a", mounts=(Mount(type=MountType.VOLUME, source=name, target="/v"),)))


def test_volume_with_a_non_local_driver_is_rejected() -> None:
    mount = Mount(type=MountType.VOLUME, source="v", target="/v", driver="nfs")
    with pytest.raises(TaskFault) as fault:
        plan(a_task("a", mounts=(mount,)))
    assert fault.value.code == "agent.process.volume_driver"


def test_port_without_a_published_number_is_rejected() -> None:
    with pytest.raises(TaskFault) as fault:
        plan(a_task("a", ports=(Port(target=80),)))
    assert fault.value.code == "agent.process.port_unset"


def test_health_check_test_is_translated_to_a_probe_command() -> None:
    assert plan(a_task("a", healthcheck=Healthcheck(test=("CMD", "x", "y")))).probe == ("x", "y")
    assert plan(a_task("a", healthcheck=Healthcheck(test=("CMD-SHELL", "x | y")))).probe == ("/bin/sh", "-c", "x | y")
    assert plan(a_task("a", healthcheck=Healthcheck(test=("NONE",)))).probe == ()


@pytest.mark.parametrize(("name", "number"), [("", 15), ("SIGUSR1", 10), ("usr1", 10), ("9", 9), ("INT", signal.SIGINT)])
def test_stop_signal_is_parsed_from_a_name_or_a_number(name: str, number: int) -> None:
    assert stop_signal(name) == number
    assert type(stop_signal(name)) is int  # marshal cannot encode enums


@pytest.mark.parametrize("name", ["SIGFOO", "0", "99", "TERM "])
def test_unknown_stop_signal_is_rejected(name: str) -> None:
    with pytest.raises(TaskFault, match="invalid signal"):
        stop_signal(name)


def test_encoded_task_configuration_can_be_unmarshalled_and_its_repr_hides_secrets() -> None:
    context = a_task("a", secrets=(FileRef(source="s", target="k", digest=BlobDigest("s")),), files={"s": b"\0\xff"})
    size, _, body = encode_plan(plan(context)).partition(b"\n")
    assert int(size) == len(body)
    fields = marshal.loads(body)
    assert fields["files"][0]["data"] == b"\0\xff"
    assert "\\xff" not in repr(plan(context))


def test_image_name_that_is_a_path_cannot_select_an_arbitrary_host_directory_as_the_tasks_root(tmp_path: Path) -> None:
    host = ProcessHost(tmp_path, tmp_path, isolated=True, groups=None)
    (host.roots / "team" / "app").mkdir(parents=True)
    (tmp_path / "tls").mkdir()
    assert host.lower_of("team/app") == str(host.roots / "team" / "app")
    assert {host.lower_of(image) for image in (str(tmp_path / "tls"), "../tls", "team/../../tls")} == {"/"}
