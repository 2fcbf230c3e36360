"""Containers without Docker are refused the socket families and devices that Docker refuses."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from stackd.agent.executor.process.cgroups import CgroupV2Driver
from stackd.agent.executor.process.device_rules import DeviceRule, device_rules
from stackd.agent.executor.process.plan.seccomp import compile_seccomp_filter
from stackd.spec.stack import ContainerSpec
from tests.integration.process.images_support import in_container, load_image
from tests.support.hosts.process_host import drive
from tests.support.images.archives import tar_of

pytestmark = pytest.mark.needs("root", "net")

SOCKETS = """
import ctypes, sys
from stackd.agent.executor.monitor import kernel
libc = ctypes.CDLL(None, use_errno=True)
kernel.install_seccomp_filter(sys.stdin.buffer.read())
print(*(family for family in (1, 2, 16, 38, 40, 46) if libc.socket(family, 2, 0) < 0 and ctypes.get_errno() == 1))
"""


def test_seccomp_filter_refuses_af_alg_af_vsock_and_unknown_families() -> None:
    assert subprocess.check_output([sys.executable, "-c", SOCKETS], input=compile_seccomp_filter(frozenset())) == b"38 40 46\n"


def test_no_module_is_loaded_once_imports_are_forbidden() -> None:
    program = "from stackd.util.import_guard import *; forbid_imports(); import array, colorsys"
    assert (
        b"No module named 'colorsys'"
        in subprocess.run([sys.executable, "-c", program], capture_output=True, check=False).stderr
    )


def test_container_can_open_only_the_devices_that_it_was_given(tmp_path: Path) -> None:
    look = "echo > /dev/null && busybox mknod /dev/unused c 60 0 && cat /dev/unused 2>&1"  # no driver has this number

    async def script(bench) -> None:
        for keys, error in [
            ({}, "Operation not permitted"),
            ({"device_cgroup_rules": ("c 60:* w",)}, "Operation not permitted"),
            ({"device_cgroup_rules": ("c 60:* r",)}, "No such device"),
        ]:
            _, output = await bench.ended(in_container("sh", "-c", look, cap_add=("MKNOD",), **keys))
            assert output.startswith(f"cat: can't open '/dev/unused': {error}")

    load_image(tmp_path, tar_of({"a": b""}))
    drive(tmp_path, script)


def test_cgroup_v2_program_checks_the_kind_the_numbers_and_the_access() -> None:
    root = next(Path(line.split()[1]) for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line)
    driver = CgroupV2Driver(f"stackd-test-{os.getpid()}", root)
    rules = [one for one in device_rules(ContainerSpec(image="x")) if one.minor not in ("5", "7")]
    try:
        procs = driver.restrict_devices("task", [*rules, DeviceRule("c", "1", "5", "r"), DeviceRule("b", "1", "7")])
        look = "for d in null zero full; do true < /dev/$d && echo r $d; true > /dev/$d && echo w $d; done"
        done = subprocess.run(["sh", "-c", f"echo 0 > {procs}; {look}"], capture_output=True, text=True, check=False)
        assert done.stdout.splitlines() == ["r null", "w null", "r zero"]
    finally:
        assert driver.remove("task")
