"""Checks `stackd.drbd` and what the rules assume on the real kernel: `python -m tests.vm.mirrors.adapter [CASE...]`.

Two guests run only the adapter, behind stackd's packet filter, with their network cards in place of the tunnel. Each case takes
the steps that `next_action` would, and expects the looks that the model of DRBD gives.
"""

from __future__ import annotations

import argparse
import io
import json
import shutil
import subprocess
import sys
import tarfile
import time
from functools import partial
from pathlib import Path

import msgspec

from stackd.drbd.device import Look
from stackd.drbd.status import parse_metadata, state_on_disk
from stackd.engine.state.values.mirrors import CopyState, Disk, Link
from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES, TunnelStage
from stackd.net.kernel.filter_table import render_table
from stackd.net.overlay.host_filter import build_filter
from tests.vm.guest import AS_NEIGHBOR, Guest, create_network, eventually, output_of, remove_network
from tests.vm.image import CHECKOUT, Image

MIB = 1 << 20
SIZE = 64 * MIB
NUMBER = 3
TIMEOUT_SECONDS = 21
FILES = "/var/lib/stackd/mirrors/test"
ROOT = "/run/stackd-mirrors/test/root"
PACKAGES = """
    linux-image-cloud-amd64 initramfs-tools systemd-sysv systemd-resolved dbus openssh-server drbd-utils e2fsprogs kmod mount
    iproute2 procps nftables
"""

_CLEAN = f"""
    systemctl kill --signal=KILL writer
    drbdsetup disconnect $(drbdsetup show stackd-test | awk '/address/ {{ sub(";", ""); print "ipv4:" $3 }}' | tac) --force
    drbdsetup detach {NUMBER} --force; drbdsetup resume-io {NUMBER}
    systemctl stop writer; systemctl reset-failed writer
    umount {ROOT}; drbdsetup down stackd-test
    rm -rf {FILES} /confirmed
"""


class Node:
    """A guest. Unknown attributes are the adapter's methods."""

    def __init__(self, guest):
        self.guest = guest
        self.run = guest.run
        self.address = str(TUNNEL_ADDRESSES[int(guest.address.rpartition(".")[2])])
        self._server = None

    def start(self):
        self.run(f"ip address replace {self.address}/16 dev eth0")
        rules = render_table("inet stackd_filter", build_filter("eth0", (), (), (), TunnelStage.ON))
        self.run("nft -f -", stdin=rules.encode())
        self.start_adapter(TIMEOUT_SECONDS)

    def start_adapter(self, timeout_seconds):
        source = io.BytesIO()
        with tarfile.open(fileobj=source, mode="w") as archive:
            archive.add(CHECKOUT / "stackd/drbd", "stackd/drbd")
            archive.add(Path(__file__).with_name("adapter_server.py"), "adapter_server.py")
        self.run("tar -xC /opt/code", stdin=source.getvalue())
        command = f"cd /opt/code; STACKD_MIRROR_TIMEOUT={timeout_seconds} exec /opt/python/bin/python3 -m adapter_server"
        self._server = subprocess.Popen(self.guest.command(command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def stop(self):
        if self._server is not None:
            self._server.communicate()
            self._server = None

    def __getattr__(self, name):
        return partial(self._call, name)

    def _call(self, *call):
        print(json.dumps(call), file=self._server.stdin, flush=True)
        answer = json.loads(self._server.stdout.readline())
        assert "error" not in answer, f"{call} has failed on {self.guest.name}: {answer['error']}"
        return answer["result"]

    def copy(self):
        return msgspec.convert(self.look(), Look).copy

    def expect(self, **fields):
        copy = self.copy()
        assert {name: getattr(copy, name) for name in fields} == fields, f"{self.guest.name}: {copy}"
        return copy

    def wait_for(self, **fields):
        return eventually(lambda: self.expect(**fields))

    def connect_to(self, peer, secret="secret"):
        self.connect(NUMBER, self.address, peer.address, secret)

    def write(self, name):
        self.run(f"echo {name} | dd of={ROOT}/{name} conv=fsync status=none")

    def has(self, name):
        return self.run(f"cat {ROOT}/{name}", check=False) == name

    def start_writer(self):
        """Start a process that counts its confirmed writes outside the mirror."""
        loop = f"while dd if=/dev/zero of={ROOT}/log bs=4k count=1 conv=fsync,notrunc; do echo >>/confirmed; sleep 1; done"
        self.run(f"systemd-run --quiet --unit writer sh -c 'exec 3>{ROOT}/open; {loop}'")
        eventually(lambda: self.expect_more_than(0))

    def confirmed(self):
        return int(self.run("cat /confirmed | wc -l"))

    def expect_more_than(self, count):
        assert self.confirmed() > count

    def fail_disk(self):
        """Make the kernel's writes to the data fail, as those to a broken disk do. The metadata stays writable."""
        self.run(f"""
            loop=$(losetup --noheadings --output NAME --associated {FILES}/data)
            truncate --size 0 {FILES}/data
            losetup --set-capacity $loop
            truncate --size {SIZE} {FILES}/data
        """)

    def metadata_alone(self):
        """Return the look at a copy of the files as they are now, which is what a power cut would leave."""
        block = self.run(f"dd if={FILES}/metadata bs=4k count=1 iflag=direct status=none | od -An -v -tx1")
        return state_on_disk(parse_metadata(bytes.fromhex(block)))

    def unwritten_blocks(self):
        """Return the extents of the files that a write would have to allocate or convert."""
        holes = self.run(f"stat --format '%s %b' {FILES}/data {FILES}/metadata | awk '$1 > $2 * 512'")
        return holes + self.run(f"filefrag -v {FILES}/data {FILES}/metadata | grep unwritten", check=False)


def cut_wire(is_cut):
    for tap in ("tap1", "tap2"):
        output_of(*AS_NEIGHBOR, "bridge", "link", "set", "dev", tap, "isolated", "on" if is_cut else "off")


def catch_up(primary, second):
    """Connect the copies, and return the ID of the resynchronization. No look in between may seem like a failure."""
    primary.connect_to(second)
    primary.expect(link=Link.WAITING, is_frozen=False)
    second.connect_to(primary)
    deadline = time.monotonic() + 600
    while True:
        copies = (primary.copy(), second.copy())
        assert copies[0].is_serving, copies
        assert not any(copy.link in (Link.DOWN, Link.DEGRADED) for copy in copies), copies
        if all(copy.link is Link.IN_SYNC for copy in copies):
            break
        assert time.monotonic() < deadline, copies
    assert copies[0].last_resync == copies[1].last_resync != "", copies
    assert not any(copy.is_ahead for copy in copies), copies
    return copies[0].last_resync


def make_whole(primary, second):
    primary.reserve(SIZE)
    primary.create(NUMBER, SIZE)
    primary.write("first")
    second.reserve(SIZE)
    second.reset(NUMBER, SIZE)
    return catch_up(primary, second)


def serve(node):
    node.promote()
    node.expect(is_primary=True, is_frozen=False, disk=Disk.UP_TO_DATE)
    node.mount()


def release_deposed(node):
    """Take the steps for a deposed primary. Nothing may be left, and no write may be confirmed."""
    confirmed = node.confirmed()
    node.disconnect()
    node.expect(link=Link.DOWN, is_frozen=True)
    node.run("systemctl kill --signal=KILL writer")
    if node.copy().is_attached:
        node.drop_disk()
    time.sleep(3)
    node.expect(disk=Disk.FAILED, is_attached=False, is_frozen=True)
    node.resume()
    node.expect(is_frozen=False)
    eventually(node.unmount)
    eventually(node.tear_down)
    eventually(partial(expect_nothing_left, node))
    assert node.confirmed() == confirmed


def expect_nothing_left(node):
    assert node.run("losetup; ls /sys/block | grep drbd; ps -eo stat,comm | grep '^D.* \\(dd\\|sh\\)$'", check=False) == ""


def new_copies(one, other):
    """Files without metadata are absent, new metadata is blank, and nothing punches holes."""
    assert one.obstacle() is None
    assert one.copy() == CopyState()
    one.reserve(SIZE)
    assert one.copy() == CopyState()
    one.reset(NUMBER, SIZE)
    one.expect(disk=Disk.INCONSISTENT, is_blank=True, is_attached=True, is_ahead=False, link=Link.DOWN, size_bytes=SIZE)
    one.tear_down()
    one.expect(disk=Disk.INCONSISTENT, is_blank=True, is_attached=False)
    events = other.count_events()
    make_whole(one, other)
    assert other.count_events() > events
    one.run(f"""
        fallocate --length 4M {ROOT}/spare
        dd if=/dev/zero of={ROOT}/spare bs=4k seek=2 count=1 conv=fsync,notrunc status=none
        rm {ROOT}/spare
        sync
        ! fstrim {ROOT}
    """)
    assert one.unwritten_blocks() == other.unwritten_blocks() == ""
    settings = one.run("drbdsetup show stackd-test --show-defaults | tr -s ' \t' ' '")
    for setting in ("protocol C;", "rr-conflict disconnect;", 'shared-secret "secret";', 'csums-alg "sha256";', "ping-int 12;"):
        assert setting in settings, settings
    one.disconnect()
    one.resume()
    one.unmount()
    one.tear_down()
    one.remove_files()
    assert one.run(f"ls {FILES}") == ""
    eventually(partial(expect_nothing_left, one))


def lost_link(primary, second):
    """The writes freeze until RESUME. Catching up has the same ID on both sides, be it of all, some or no blocks."""
    resyncs = [make_whole(primary, second)]
    primary.start_writer()
    cut_wire(True)
    began = time.monotonic()
    primary.wait_for(link=Link.WAITING, is_frozen=True)
    second.wait_for(link=Link.WAITING, disk=Disk.UP_TO_DATE, is_ahead=False)
    print(f"  both noticed after {time.monotonic() - began:.0f} s, with a time-out of {TIMEOUT_SECONDS} s")
    confirmed = primary.confirmed()
    for node in (primary, second):
        node.disconnect()
        node.expect(link=Link.DOWN, disk=Disk.UP_TO_DATE, is_ahead=False)
    time.sleep(5)
    primary.expect(is_frozen=True)
    assert primary.confirmed() == confirmed
    primary.resume()
    eventually(partial(primary.expect_more_than, confirmed + 1))
    primary.expect(is_frozen=False, is_ahead=True)
    cut_wire(False)
    resyncs.append(catch_up(primary, second))

    primary.run("systemctl stop writer; sync")
    second.disconnect()
    primary.wait_for(is_frozen=True)
    second.expect(disk=Disk.UP_TO_DATE)
    primary.disconnect()
    primary.resume()
    resyncs.append(catch_up(primary, second))
    assert len(set(resyncs)) == 3, resyncs


def failover(old, new):
    """The second copy has every write, and the deposed primary is freed without a reboot."""
    make_whole(old, new)
    old.start_writer()
    old.write("last")
    cut_wire(True)
    new.disconnect()
    new.expect(link=Link.DOWN, disk=Disk.UP_TO_DATE)
    serve(new)
    assert new.has("last")
    old.wait_for(is_frozen=True)
    release_deposed(old)
    old.expect(disk=Disk.CONSISTENT, is_attached=False)
    cut_wire(False)
    old.reset(NUMBER, SIZE)
    catch_up(new, old)


def planned_switch(old, new):
    """A switch keeps both copies attached, and sends only the changes."""
    make_whole(old, new)
    old.unmount()
    old.demote()
    old.expect(is_primary=False, link=Link.IN_SYNC)
    for node in (old, new):
        node.disconnect()
        node.expect(link=Link.DOWN, disk=Disk.UP_TO_DATE, is_ahead=False, is_frozen=False)
    serve(new)
    new.write("switched")
    catch_up(new, old)
    assert int(old.run("grep -o 'dr:[0-9]*' /proc/drbd")[3:]) < 1.5 * SIZE / 1024
    new.disconnect()
    old.disconnect()
    serve(old)
    assert old.has("switched")


def frozen_unmount(primary, second):
    """An unmount that a lost link has blocked delays no step, and ends once the writes resume."""
    make_whole(primary, second)
    second.disconnect()
    primary.wait_for(is_frozen=True)
    primary.start_unmount()
    primary.wait_for(is_mounted=False, is_primary=True)
    primary.disconnect()
    assert primary.run("pgrep umount")
    primary.resume()
    primary.mount()
    primary.expect(is_frozen=False, is_mounted=True)
    assert primary.has("first")


def failed_primary_disk(primary, second):
    """The writes go on, the secondary begins a generation, and the diskless primary stays frozen once the link is cut."""
    make_whole(primary, second)
    primary.start_writer()
    assert not second.metadata_alone().is_ahead
    primary.fail_disk()
    primary.wait_for(disk=Disk.FAILED, link=Link.DEGRADED, is_frozen=False)
    primary.write("later")
    second.expect(disk=Disk.UP_TO_DATE, link=Link.DEGRADED, is_ahead=True)
    assert second.metadata_alone().is_ahead
    assert primary.metadata_alone().disk is Disk.CONSISTENT
    second.disconnect()
    primary.wait_for(is_frozen=True)
    release_deposed(primary)
    second.tear_down()
    second.expect(disk=Disk.CONSISTENT, is_ahead=True)
    second.attach(NUMBER)
    serve(second)
    assert second.has("later")


def failed_second_disk(primary, second):
    """The writes go on, and the failed copy later calls itself consistent, but not ahead."""
    make_whole(primary, second)
    second.fail_disk()
    primary.write("later")
    second.wait_for(disk=Disk.FAILED, link=Link.DEGRADED)
    primary.expect(link=Link.DEGRADED, is_frozen=False, is_ahead=True)
    second.disconnect()
    second.tear_down()
    second.expect(disk=Disk.CONSISTENT, is_ahead=False)
    primary.disconnect()
    primary.expect(link=Link.DOWN, disk=Disk.UP_TO_DATE)


def wrong_direction(primary, second):
    """A Primary refuses a newer copy, one that has diverged, and a wrong secret. The link then stays down."""
    make_whole(primary, second)
    primary.unmount()
    primary.demote()
    primary.disconnect()
    second.disconnect()
    serve(second)
    second.write("stray")
    second.unmount()
    second.demote()
    serve(primary)
    for secret in ("secret", "wrong"):
        primary.connect_to(second)
        second.connect_to(primary, secret)
        eventually(partial(expect_refusal, primary, second))
        primary.disconnect()
        second.disconnect()
        primary.expect(disk=Disk.UP_TO_DATE, is_frozen=False)
        assert not primary.has("stray")

    # A frozen primary has begun no generation, so DRBD would like to overwrite it.
    second.tear_down()
    second.reset(NUMBER, SIZE)
    catch_up(primary, second)
    primary.disconnect()
    second.disconnect()
    second.promote()
    second.demote()
    primary.connect_to(second)
    second.connect_to(primary)
    eventually(partial(expect_refusal, primary, second))
    primary.expect(disk=Disk.UP_TO_DATE, is_frozen=True)
    assert "I shall become SyncTarget, but I am primary" in primary.run("dmesg")


def expect_refusal(*nodes):
    assert any(node.copy().link is Link.DOWN for node in nodes)


def growth(primary, second):
    """A copy keeps its size when its file grows, also if it is attached anew, until GROW."""
    make_whole(primary, second)
    for node in (primary, second):
        node.reserve(SIZE + 16 * MIB)
        node.expect(size_bytes=SIZE, link=Link.IN_SYNC)
    primary.disconnect()
    second.disconnect()
    primary.resume()
    primary.unmount()
    primary.tear_down()
    primary.attach(NUMBER)
    serve(primary)
    primary.expect(size_bytes=SIZE)
    primary.reserve(SIZE + 32 * MIB)
    blocks = int(primary.run(f"stat --file-system --format %b {ROOT}"))
    primary.grow(SIZE + 32 * MIB)
    for _ in range(2):
        primary.fill_device()
    assert int(primary.run(f"stat --file-system --format %b {ROOT}")) * 4096 > blocks * 4096 + 30 * MIB
    second.tear_down()
    second.reserve(SIZE + 32 * MIB)
    second.reset(NUMBER, SIZE + 32 * MIB)
    catch_up(primary, second)
    assert primary.has("first")

    # Once it has been connected, the device offers to zero blocks. The filesystem's second group begins at 128 MiB.
    primary.disconnect()
    primary.resume()
    primary.reserve(160 * MIB)
    primary.grow(160 * MIB)
    primary.fill_device()
    primary.run(f"dd if=/dev/zero of={ROOT}/large bs=1M count=120 conv=fsync status=none")
    assert primary.unwritten_blocks() == second.unwritten_blocks() == ""


def power_cut(primary, second):
    """After a power cut, the primary's metadata is consistent, and its copy can serve again."""
    make_whole(primary, second)
    primary.write("last")
    primary.stop()
    primary.guest.power_off()
    primary.guest.power_on(memory_mib=768)
    second.wait_for(link=Link.WAITING, disk=Disk.UP_TO_DATE, is_ahead=False)
    second.disconnect()
    primary.guest.wait_for_boot()
    primary.start()
    primary.expect(disk=Disk.CONSISTENT, is_attached=False, is_ahead=False, size_bytes=SIZE)
    primary.attach(NUMBER)
    serve(primary)
    assert primary.has("last")


CASES = {
    case.__name__: case
    for case in (
        new_copies,
        lost_link,
        failover,
        planned_switch,
        frozen_unmount,
        failed_primary_disk,
        failed_second_disk,
        wrong_direction,
        growth,
        power_cut,
    )
}


def build_image(directory, more_packages=()):
    """Build a disk with DRBD, this Python, and the part of stackd that the adapter imports."""
    image = Image(directory / "image")
    if image.disk.exists():
        return image
    image.tree.bootstrap("trixie")
    image.tree.satisfy([*PACKAGES.split(), *more_packages])
    image.configure()
    shutil.copytree(sys.base_prefix, image.tree.root / "opt/python", dirs_exist_ok=True)
    shutil.copytree(Path(msgspec.__file__).parent, image.tree.root / "opt/code/msgspec", dirs_exist_ok=True)
    shutil.copytree(CHECKOUT / "stackd", image.tree.root / "opt/code/stackd", dirs_exist_ok=True)
    image.write_disk()
    return image


def run_cases(nodes, names):
    for node in nodes:
        node.guest.power_on(memory_mib=768)
    for node in nodes:
        node.guest.wait_for_boot()
        node.start()
    for name in names:
        cut_wire(False)
        for node in nodes:
            node.run(_CLEAN, check=False)
        print(f"{name}: {CASES[name].__doc__}", flush=True)
        CASES[name](*nodes)
    print(f"all {len(names)} cases have passed on Linux {nodes[0].run('uname -r')}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--directory", type=Path, default=CHECKOUT / "build/drbd-adapter")
    parser.add_argument("--keep", action="store_true", help="leave the guests running for the next run")
    options = parser.parse_args()
    image = build_image(options.directory)
    nodes = [Node(Guest(number, image, options.directory)) for number in (1, 2)]
    create_network()
    try:
        run_cases(nodes, options.cases or list(CASES))
    finally:
        for node in nodes:
            node.stop()
            if not options.keep:
                node.guest.destroy()
        if not options.keep:
            remove_network()


if __name__ == "__main__":
    main()
