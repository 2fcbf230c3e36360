"""A host says why it can't hold copies of mirrors, in its description and in `stackd doctor`."""

from __future__ import annotations

import os
import shutil

import pytest

from stackd.agent.mirrors.support import describe_support
from stackd.daemon.doctor.facts import HostFacts, MirrorFacts
from stackd.daemon.doctor.finding import Level
from stackd.daemon.doctor.mirror_checks import check_mirrors
from stackd.drbd import host as host_module
from stackd.drbd.host import Host

RELEASE = "6.12.9-cloud-amd64"
DRBD = "kernel/drivers/block/drbd/drbd.ko.xz: kernel/lib/lru_cache.ko.xz\n"
WIREGUARD = "kernel/drivers/net/wireguard/wireguard.ko.xz:\n"
MODULES = f"lib/modules/{RELEASE}/modules.dep"


def write(host, files):
    for name, text in files.items():
        (host.root / name).parent.mkdir(parents=True, exist_ok=True)
        (host.root / name).write_text(text)


def mount_line(host, kind):
    device = host.root.stat().st_dev
    return {"proc/self/mountinfo": f"25 1 {os.major(device)}:{os.minor(device)} / / rw shared:1 - {kind} /dev/vda1 rw\n"}


@pytest.fixture
def host(tmp_path, monkeypatch):
    """A Debian server with all that mirrors need."""
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(host_module, "find_program", lambda name: name)
    host = Host(tmp_path / "data/mirrors", tmp_path, RELEASE)
    write(host, {MODULES: WIREGUARD + DRBD, f"boot/vmlinuz-{RELEASE}": "", **mount_line(host, "ext4")})
    for process in ("self", "1"):
        (tmp_path / "proc" / process / "ns").mkdir(parents=True)
        for kind in ("mnt", "net"):
            (tmp_path / "proc" / process / "ns" / kind).symlink_to(f"{kind}:[1]")
    return host


def test_host_with_its_own_copies_has_no_obstacle(host):
    write(
        host,
        {"sys/module/drbd/version": "8.4.11\n", "sys/block/drbd0/slaves/loop0/loop/backing_file": f"{host.directory}/m/data"},
    )
    support = describe_support(host, None)
    assert (support.obstacle, support.kernel_without_drbd) == ("", "")
    assert support.free_bytes > 0


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ({MODULES: WIREGUARD}, "has no DRBD module"),
        ({MODULES: WIREGUARD + "updates/dkms/drbd.ko:\n"}, "from updates/dkms/drbd.ko in place of"),
        ({"sys/module/drbd/version": "9.2.8\n"}, "DRBD 9.2.8 in place of"),
        ({MODULES: DRBD}, "the kernel's WireGuard"),
        ({"sys/class/net/sdwg12/tun_flags": ""}, "the kernel's WireGuard"),
        ({"etc/drbd.d/r0.res": ""}, "resources of its own"),
        ({"sys/block/drbd0/slaves/sdb/size": ""}, "resources of its own"),
        ({"sys/block/drbd0/slaves/loop0/loop/backing_file": "/srv/image\n"}, "resources of its own"),
    ],
)
def test_obstacle_names_its_cause(host, files, cause):
    write(host, files)
    assert cause in describe_support(host, None).obstacle


def test_missing_programs_a_sandbox_and_btrfs_are_obstacles(host, monkeypatch):
    write(host, mount_line(host, "btrfs"))
    assert "is on btrfs" in host.obstacle().cause
    (host.root / "proc/self/ns/mnt").unlink()
    (host.root / "proc/self/ns/mnt").symlink_to("mnt:[2]")
    assert "PrivateTmp" in host.obstacle().hint
    monkeypatch.setattr(host_module, "find_program", lambda name: None if name.startswith("drbd") else name)
    assert host.obstacle().hint == "run `apt-get install --no-install-recommends drbd-utils` there"


def test_only_the_newest_kernel_must_have_drbd(host):
    write(host, {"boot/vmlinuz-6.9.1-cloud-amd64": ""})
    assert host.kernel_without_drbd() == ""
    write(host, {"boot/vmlinuz-6.12.10-cloud-amd64": "", "lib/modules/6.12.10-cloud-amd64/modules.dep": WIREGUARD})
    assert host.kernel_without_drbd() == "6.12.10-cloud-amd64"


def test_free_space_is_reported_again_only_after_a_large_change(host, monkeypatch):
    def support_with(free_gib, before):
        monkeypatch.setattr(shutil, "disk_usage", lambda _path: shutil._ntuple_diskusage(200 << 30, 0, free_gib << 30))
        return describe_support(host, before)

    first = support_with(50, None)
    assert support_with(49, first) == first
    assert support_with(47, first).free_bytes == first.free_bytes - (3 << 30)


@pytest.mark.parametrize(
    ("mirrors", "levels"),
    [
        (None, []),
        (MirrorFacts(obstacle="it lacks drbd-utils", hint="install it"), [Level.OK]),
        (MirrorFacts(obstacle="it lacks drbd-utils", hint="install it", has_copies=True), [Level.PROBLEM]),
        (MirrorFacts(kernel_without_drbd="6.14"), [Level.OK]),
        (MirrorFacts(kernel_without_drbd="6.14", has_copies=True), [Level.WARNING]),
        (MirrorFacts(left_over=("/var/lib/stackd/mirrors/m",)), [Level.OK, Level.WARNING]),
    ],
)
def test_doctor_objects_only_on_a_host_that_has_copies(mirrors, levels):
    assert [finding.level for finding in check_mirrors(HostFacts(root=True, mirrors=mirrors))] == levels
