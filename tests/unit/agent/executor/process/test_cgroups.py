"""Contract tests of the cgroup v1 and v2 drivers on fake hierarchies of plain files. Integration tests use real cgroups."""

from __future__ import annotations

import errno
import os
import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest

from stackd.agent.executor.process import cgroups
from stackd.agent.executor.process.cgroups import CgroupDriver, detect
from stackd.agent.executor.process.host import ProcessHost
from stackd.spec.stack import Resources

ALL = Resources(nano_cpus=1_500_000_000, memory_bytes=64 << 20, pids=40)
HOME, TASK = "stackd-test", "task1"


@dataclass(frozen=True)
class Tree:
    """A fake cgroup hierarchy with the files of one task cgroup. `memory`, `cpu` and `pids` are the paths of the limit
    files.
    """

    root: Path
    memory: str
    cpu: str
    pids: str
    joins: tuple[str, ...]
    counter: str

    def content(self, file: str) -> str:
        return (self.root / file).read_text()


def _file(path: Path, text: str = "") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def v1(root: Path) -> Tree:
    for controller, files in {
        "memory": ("memory.limit_in_bytes", "memory.oom_control", "memory.memsw.limit_in_bytes"),
        "cpu": ("cpu.cfs_period_us", "cpu.cfs_quota_us"),
        "pids": ("pids.max",),
    }.items():
        _file(root / controller / "cgroup.procs")
        for name in ("cgroup.procs", *files):
            _file(root / controller / HOME / TASK / name)
    _file(root / "pids" / HOME / "pids.max")
    group = f"{HOME}/{TASK}"
    return Tree(
        root,
        memory=f"memory/{group}/memory.limit_in_bytes",
        cpu=f"cpu/{group}/cpu.cfs_quota_us",
        pids=f"pids/{group}/pids.max",
        joins=tuple(str(root / controller / group / "cgroup.procs") for controller in ("memory", "cpu", "pids")),
        counter=str(root / "memory" / group / "memory.oom_control"),
    )


def v2(root: Path) -> Tree:
    _file(root / "cgroup.controllers", "cpuset cpu io memory pids\n")
    _file(root / "cgroup.subtree_control")
    _file(root / HOME / "cgroup.subtree_control")
    _file(root / HOME / "pids.max")
    group = root / HOME / TASK
    for name in ("cgroup.procs", "memory.max", "memory.swap.max", "memory.events", "cpu.max", "pids.max", "cgroup.kill"):
        _file(group / name)
    return Tree(
        root,
        memory=f"{HOME}/{TASK}/memory.max",
        cpu=f"{HOME}/{TASK}/cpu.max",
        pids=f"{HOME}/{TASK}/pids.max",
        joins=(str(group / "cgroup.procs"),),
        counter=str(group / "memory.events"),
    )


@pytest.fixture(params=[v1, v2])
def tree(request: pytest.FixtureRequest, tmp_path: Path) -> Tree:
    made: Tree = request.param(tmp_path)
    return made


@pytest.fixture
def groups(tree: Tree) -> CgroupDriver:
    found = detect(HOME, tree.root)
    assert found is not None
    return found


def test_cgroup_create_writes_the_memory_cpu_and_pids_limits(tree: Tree, groups: CgroupDriver) -> None:
    group = groups.create(TASK, ALL)
    assert tree.content(tree.memory) == str(64 << 20)
    assert tree.content(tree.cpu).split()[0] == "150000"
    assert tree.content(tree.pids) == "40"
    assert set(group.join_files) == set(tree.joins)
    assert group.oom_counter == tree.counter


def test_cgroup_create_skips_limits_that_are_not_set(tree: Tree, groups: CgroupDriver) -> None:
    group = groups.create(TASK, Resources(pids=7))
    assert tree.content(tree.memory) == ""
    assert tree.content(tree.cpu) == ""
    assert tree.content(tree.pids) == "7"
    assert group.oom_counter == tree.counter


def test_task_without_limits_leaves_the_daemon_room_to_fork(tree: Tree, groups: CgroupDriver) -> None:
    all_tasks = (tree.root / tree.pids).parents[1]
    _file(all_tasks.parent / "pids.max", "1000\n")
    groups.create(TASK, Resources())
    assert 0 < int(tree.content(tree.pids)) < int(Path("/proc/sys/kernel/threads-max").read_text()) // 2
    assert (all_tasks / "pids.max").read_text() == "800"


def test_tiny_cpu_limit_is_raised_to_the_minimum_cfs_quota(tree: Tree, groups: CgroupDriver) -> None:
    groups.create(TASK, Resources(nano_cpus=1))
    assert tree.content(tree.cpu).split()[0] == "1000"


def test_cgroup_driver_lists_task_cgroups_by_name(groups: CgroupDriver) -> None:
    assert groups.names() == (TASK,)


def test_removing_a_busy_cgroup_returns_false(groups: CgroupDriver) -> None:
    """A non-empty directory stands in for a cgroup with processes: rmdir fails on both."""
    assert groups.remove(TASK) is False


def test_removing_or_killing_a_missing_cgroup_succeeds(groups: CgroupDriver) -> None:
    groups.kill("unknown")
    assert groups.remove("unknown") is True


def test_all_limits_are_supported_when_every_cgroup_controller_is_present(groups: CgroupDriver) -> None:
    assert groups.unsupported_limits(ALL) == ""


def test_cgroup_driver_names_the_limits_whose_controllers_are_missing(tmp_path: Path) -> None:
    v2(tmp_path)
    (tmp_path / "cgroup.controllers").write_text("cpu\n")
    groups = detect(HOME, tmp_path)
    assert groups is not None
    assert groups.unsupported_limits(ALL) == "memory, pids"
    assert groups.unsupported_limits(Resources(nano_cpus=1)) == ""


def test_cgroup_v2_enables_only_the_required_controllers_in_subtree_control(tmp_path: Path) -> None:
    v2(tmp_path)
    groups = detect(HOME, tmp_path)
    assert groups is not None
    groups.create(TASK, Resources(memory_bytes=1 << 20))
    for above in (tmp_path, tmp_path / HOME):
        assert (above / "cgroup.subtree_control").read_text() == "+memory +pids"


def test_no_cgroup_driver_is_detected_on_a_host_without_cgroups(tmp_path: Path) -> None:
    assert detect(HOME, tmp_path) is None


@pytest.fixture
def unit(tmp_path: Path) -> Path:
    """Create the cgroup of a systemd unit with a `daemon` subgroup, and a file `own` that stands in for /proc/self/cgroup."""
    v2(tmp_path)
    shutil.rmtree(tmp_path / HOME)
    unit = tmp_path / "system.slice/stackd.service"
    _file(unit / "cgroup.controllers", "cpu memory pids\n")
    _file(unit / "cgroup.subtree_control")
    (unit / "daemon").mkdir()
    (tmp_path / "own").write_text("1:name=systemd:/x\n0::/system.slice/stackd.service/daemon\n")
    return unit


def test_task_cgroups_are_created_under_the_cgroup_delegated_by_systemd(tmp_path: Path, unit: Path) -> None:
    os.setxattr(unit, "user.delegate", b"1")
    (unit / HOME / TASK).mkdir(parents=True)
    groups = detect(HOME, tmp_path, tmp_path / "own")
    assert groups is not None
    assert groups.names() == (TASK,)


def test_existing_parent_cgroup_at_the_root_is_preferred_to_the_delegated_cgroup(tmp_path: Path, unit: Path) -> None:
    os.setxattr(unit, "user.delegate", b"1")
    (tmp_path / HOME / "old").mkdir(parents=True)
    groups = detect(HOME, tmp_path, tmp_path / "own")
    assert groups is not None
    assert groups.names() == ("old",)


@pytest.mark.parametrize("own", ["0::/system.slice/stackd.service\n", "0::/\n", "4:memory:/x\n"])
def test_cgroup_that_contains_the_daemon_is_not_subdivided(tmp_path: Path, unit: Path, own: str) -> None:
    os.setxattr(unit, "user.delegate", b"1")
    (tmp_path / "own").write_text(own)
    groups = detect(HOME, tmp_path, tmp_path / "own")
    assert groups is not None
    (tmp_path / HOME / "here").mkdir(parents=True)
    assert groups.names() == ("here",)


def test_processes_are_moved_out_of_the_root_cgroup_of_a_container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container's root cgroup is an ordinary cgroup, so it cannot enable controllers while it contains processes."""
    v2(tmp_path)
    procs = tmp_path / "cgroup.procs"
    procs.write_text("1\n22\n")
    write = cgroups._write

    def as_the_kernel_does(path: Path, value: object) -> None:
        if path == tmp_path / "cgroup.subtree_control" and procs.read_text():
            raise OSError(errno.EBUSY, "Device or resource busy")
        if path == tmp_path / "init/cgroup.procs":
            path.touch()
            procs.write_text(procs.read_text().replace(f"{value}\n", ""))
        write(path, value)

    monkeypatch.setattr(cgroups, "_write", as_the_kernel_does)
    groups = detect(HOME, tmp_path)
    assert groups is not None
    groups.create(TASK, Resources(pids=7))
    assert (tmp_path / "cgroup.subtree_control").read_text() == "+memory +pids"
    assert (tmp_path / "init/cgroup.procs").read_text() == "22"


@pytest.mark.parametrize(
    ("files", "swap_file"),
    [
        (["memory/cgroup.procs"], "memory/memory.memsw.limit_in_bytes"),
        (["cgroup.controllers", "cgroup.subtree_control", "stackd/memory.max"], "stackd/memory.swap.max"),
    ],
)
def test_swap_limit_is_reported_as_unenforced_only_without_swap_accounting(tmp_path: Path, files, swap_file) -> None:
    for name in files:
        _file(tmp_path / name)
    host = ProcessHost(tmp_path / "state", tmp_path, isolated=False, groups=detect("stackd", tmp_path))
    limits = [Resources(memory_bytes=1, memory_swap_bytes=swap) for swap in (2, 0, -1)]
    assert list(map(host.unenforced_limits, limits)) == [("memswap_limit",), (), ()]
    _file(tmp_path / swap_file)
    assert list(map(host.unenforced_limits, limits)) == [(), (), ()]
