"""Tests of the defaults that protect a node from its containers, and of kills that Docker doesn't report."""

import asyncio
from pathlib import Path

import pytest

from stackd.agent.executor.docker.confinement import HostOomKills, with_default_limits
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.engine.parent_cgroup import ParentCgroup, choose_parent_cgroup, prepare_parent_cgroup
from stackd.agent.executor.docker.engine.records import ContainerEvent
from stackd.agent.executor.oom_watch import OomWatch
from tests.support.simulator.loop import run


def test_defaults_yield_to_the_services_own_settings():
    own = {"HostConfig": {"PidsLimit": 7, "OomScoreAdj": -5, "CgroupParent": "batch.slice"}}
    parent = ParentCgroup("all.slice", Path("all"))
    assert with_default_limits(own, parent) == own
    defaults = with_default_limits({"HostConfig": {}}, parent)["HostConfig"]
    assert defaults["PidsLimit"] >= 1024
    assert defaults["CgroupParent"] == "all.slice"


@pytest.mark.parametrize(
    ("info", "files", "name"),
    [
        ({}, {}, "system-stackd.slice"),
        ({"CgroupDriver": "cgroupfs"}, {}, "/docker/tasks"),
        ({}, {"root/etc/docker/daemon.json": '{"cgroup-parent": ""}'}, "system-stackd.slice"),
        ({}, {"root/etc/docker/daemon.json": '{"cgroup-parent": "own.slice"}'}, None),
        ({}, {"cmdline": "dockerd\0--cgroup-parent=own.slice\0"}, None),
        ({}, {"cmdline": "dockerd\0--config-file\0a.json\0", "cwd/a.json": '{"cgroup-parent":"/own"}'}, None),
        ({}, {"cmdline": "dockerd\0--config-file=/a.json\0", "root/a.json": '{"cgroup-parent":"/own"}'}, None),
        ({}, {"comm": "ssh\n"}, None),
        ({"CgroupDriver": "none"}, {}, None),
        ({"CgroupVersion": "1"}, {}, None),
        ({"SecurityOptions": ["name=rootless"]}, {}, None),
        ({"BuildahVersion": "1.39"}, {}, None),
        ({"Plugins": {"Authorization": ["opa"]}}, {}, None),
    ],
)
def test_containers_share_a_cgroup_only_where_that_overrides_and_breaks_nothing(tmp_path, info, files, name):
    nested = {"comm": "dockerd\n", "cmdline": "dockerd\0--cgroup-parent=/inner\0"}
    for pid, namespace, contents in (("self", "host", {}), ("7", "host", {"comm": "dockerd\n"} | files), ("8", "own", nested)):
        (tmp_path / pid / "ns").mkdir(parents=True)
        (tmp_path / pid / "ns/cgroup").symlink_to(namespace)
        for path, text in contents.items():
            (tmp_path / pid / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / pid / path).write_text(text)
    parent = choose_parent_cgroup({"CgroupVersion": "2", "CgroupDriver": "systemd"} | info, tmp_path)
    assert (parent and parent.name) == name


def test_a_slice_is_used_only_if_a_shutdown_leaves_it_running(tmp_path):
    parent = ParentCgroup("system-stackd.slice", Path("/sys/fs/cgroup/system.slice/system-stackd.slice"))
    assert prepare_parent_cgroup(parent, tmp_path / "missing") is None
    assert prepare_parent_cgroup(parent, tmp_path) == parent
    assert "DefaultDependencies=no" in (tmp_path / parent.name).read_text().splitlines()


@pytest.mark.parametrize(
    ("kills", "seconds", "signals", "is_oom"),
    [(4, 0, (), True), (4, 3, (), True), (4, 9, (), False), (3, 0, (), False), (4, 0, (9,), False)],
)
def test_killed_container_ran_out_of_memory_only_if_the_kernel_has_just_killed(tmp_path, kills, seconds, signals, is_oom):
    async def scenario():
        counter, watch = tmp_path / "vmstat", ContainerWatch()
        counter.write_text("oom_kill 3\n")
        host = HostOomKills(watch, OomWatch(str(counter)))
        host.start()
        watch.track("c1").signals.update(signals)
        counter.write_text(f"oom_kill {kills}\n")
        await asyncio.sleep(seconds)
        host.event(ContainerEvent(container_id="c1", action="die", at=1, exit_code=137))
        host.close()
        assert watch.track("c1").oom is is_oom

    run(scenario())
