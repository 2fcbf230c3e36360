"""The trial's three managers, and what can be done to them. Whatever they tell about a mirror here comes from the kernel."""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from tests.support.hosts.dockerd import WITH_HOSTNAME
from tests.vm.guest import AS_NEIGHBOR, NAMESPACE, Guest, eventually, output_of
from tests.vm.image import SUBNET
from tests.vm.mirrors.image import DAEMON, DATA_DIRECTORY, HOLD_DAEMON

DATA_DISK_BYTES = 4 << 30
MEMORY_MIB = 1536
SECTOR_BYTES = 512

_EXTENT = re.compile(r"^ *\d+: +\d+\.\. *\d+: +(?P<start>\d+)\.\. *\d+: +(?P<length>\d+):(?P<flags>.*)$", re.MULTILINE)
_KERNEL_LINE = re.compile(r"^\[ *(\d+\.\d+)\] (.*)$", re.MULTILINE)


@dataclass(frozen=True)
class Copy:
    """A line of /proc/drbd. Roles and disks are pairs such as `Primary/Secondary`, with this node's first."""

    link: str = ""
    roles: str = ""
    disks: str = ""

    @property
    def is_primary(self):
        return self.roles.startswith("Primary/")

    @property
    def is_in_sync(self):
        return (self.link, self.disks) == ("Connected", "UpToDate/UpToDate")


class Server(Guest):
    """A guest whose data directory is on a disk of its own."""

    def __repr__(self):
        return self.name

    @property
    def data_disk(self):
        return self.directory / "data.raw"

    @property
    def is_on(self):
        return self._pid() is not None

    def format_data_disk(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        self.data_disk.unlink(missing_ok=True)
        options = "lazy_itable_init=0,lazy_journal_init=0"
        output_of("mke2fs", "-q", "-t", "ext4", "-E", options, self.data_disk, f"{DATA_DISK_BYTES >> 10}k")

    def power_on(self):
        super().power_on(MEMORY_MIB, ("-drive", f"file={self.data_disk},format=raw,if=virtio,cache=unsafe"))
        if nice := os.environ.get("STACKD_VM_NICE"):  # each emulator has a session, and so a scheduling group, of its own
            Path(f"/proc/{self._pid()}/autogroup").write_text(nice)

    def power_off(self):
        """Cut the power. The emulator gets no chance to finish its writes, and the guest none to say goodbye."""
        if pid := self._pid():
            os.kill(pid, signal.SIGKILL)
        super().power_off()

    def pause(self):
        os.kill(self._pid(), signal.SIGSTOP)
        self.disconnect()

    def thaw(self):
        os.kill(self._pid(), signal.SIGCONT)

    def signal_daemon(self, name):
        """Signal the daemon. If that ends it, it stays away until `start_daemon`."""
        self.run(f"touch {HOLD_DAEMON}; kill -s {name} $(cat {DATA_DIRECTORY}/lock)")

    def start_daemon(self):
        self.run(f"rm -f {HOLD_DAEMON}; systemctl restart stackd")

    def look(self):
        found = re.search(r"cs:(\S+) ro:(\S+) ds:(\S+)", self.run("test ! -e /proc/drbd || cat /proc/drbd"))
        return Copy(*found.groups()) if found else Copy()

    def find_mount_point(self):
        """Return where the mirror's whole filesystem is mounted."""
        mounts = map(str.split, self.run("findmnt --raw --output SOURCE,FSROOT,TARGET").splitlines())
        return next(target for source, root, target in mounts if source.startswith("/dev/drbd") and root == "/")

    def read_kernel_log(self):
        """Return the kernel's messages of this boot, each with its time on this machine's clock."""
        self.run("echo trial: now >/dev/kmsg")
        now = time.time()
        lines = [(float(stamp), text) for stamp, text in _KERNEL_LINE.findall(self.run("dmesg"))]
        offset = now - max(stamp for stamp, text in lines if text == "trial: now")
        return [(stamp + offset, text) for stamp, text in lines]

    def measure_clock_offset(self):
        """Return what must be added to the guest's clock to get this machine's."""
        guest_time = float(self.run("date +%s.%N"))
        return time.time() - guest_time

    def locate_copy(self):
        """Return the first sector and the length of each part of the copy's file on the data disk."""
        largest_loop_file = "ls -S $(cat /sys/block/loop*/loop/backing_file) | head -1"
        extents = list(_EXTENT.finditer(self.run(f'filefrag -v -b{SECTOR_BYTES} "$({largest_loop_file})"')))
        assert extents, f"{self.name} has no copy behind a loop device"
        assert not any("unwritten" in extent["flags"] for extent in extents), f"the file on {self.name} isn't fully written"
        return [(int(extent["start"]), int(extent["length"])) for extent in extents]

    def hash_copy(self):
        """Hash the copy from outside the guest, where no cache can answer for the disk."""
        digest = hashlib.sha256()
        with self.data_disk.open("rb") as disk:
            for start, length in self.locate_copy():
                digest.update(os.pread(disk.fileno(), length * SECTOR_BYTES, start * SECTOR_BYTES))
        return digest.hexdigest()

    def fail_sectors(self, extents):
        """Let the data disk return errors for these sectors and for no others, until the next call or boot."""
        table = []
        position = 0
        for start, length in (*sorted(extents), (DATA_DISK_BYTES // SECTOR_BYTES, 0)):
            if start > position:
                table.append(f"{position} {start - position} linear /dev/vdb {position}")
            if length:
                table.append(f"{start} {length} error")
            position = start + length
        self.run("dmsetup load data; dmsetup resume --nolockfs --noudevsync data", stdin="\n".join(table).encode())

    def count_flushes(self):
        """Return how often the data disk was told to empty its cache."""
        return int(self.run("cat /sys/block/vdb/stat").split()[15])

    @contextlib.contextmanager
    def delaying(self, peer, milliseconds):
        self.run(f"""
            tc qdisc add dev eth0 root handle 1: prio bands 4
            tc qdisc add dev eth0 parent 1:4 netem delay {milliseconds}ms
            tc filter add dev eth0 parent 1: protocol ip u32 match ip dst {peer.address} flowid 1:4
        """)
        try:
            yield
        finally:
            self.run("tc qdisc del dev eth0 root")


class ThirdManager:
    """A daemon on this machine, with a namespace of its own on the guests' bridge. It runs the package in the guests' image."""

    name = "node3"
    address = f"{SUBNET}.3"
    _NAMESPACE = f"{NAMESPACE}-3"

    def __init__(self, image, directory):
        self.directory = directory / self.name
        self.data = self.directory / "data"
        self.environment = {**os.environ, "STACKD_HOST": f"unix://{self.data}/stackd.sock"}
        python, daemon = (image.tree.root / path for path in DAEMON)
        self.program = (python, "-I", image.tree.root / "usr/bin/stackd")
        self._daemon = (python, "-I", daemon)

    def __repr__(self):
        return self.name

    def stackd(self, *arguments, check=True):
        return output_of(*self.program, *map(str, arguments), env=self.environment, check=check)

    def power_on(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        output_of("ip", "netns", "add", self._NAMESPACE)
        add_cable = f"link add third up master switch type veth peer eth0 netns {self._NAMESPACE}"
        output_of("ip", "-n", NAMESPACE, *add_cable.split())
        for command in ("link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"):
            output_of("ip", "-n", self._NAMESPACE, *command.split())
        self.start_daemon()

    def power_off(self):
        if not Path("/run/netns", self._NAMESPACE).exists():
            return
        for pid in output_of("ip", "netns", "pids", self._NAMESPACE).split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        output_of("ip", "-n", NAMESPACE, "link", "delete", "third", check=False)
        output_of("ip", "netns", "delete", self._NAMESPACE)

    def start_daemon(self):
        enter = ("setsid", "--fork", "nsenter", f"--net=/run/netns/{self._NAMESPACE}", *WITH_HOSTNAME, self.name)
        options = ("--data-dir", self.data, "--executor", "process", "--log-level", "info")
        with (self.directory / "daemon.log").open("ab") as log:
            command = (*enter, *self._daemon, "daemon", *options)
            subprocess.run(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=True)
        eventually(lambda: self.stackd("version", "--daemon"))

    def signal_daemon(self, number):
        """Signal the daemon, and return its process ID."""
        pid = int((self.data / "lock").read_text())
        os.kill(pid, number)
        return pid

    def stop_daemon(self):
        pid = self.signal_daemon(signal.SIGTERM)

        def check_ended():
            assert str(pid) not in output_of("ip", "netns", "pids", self._NAMESPACE).split()

        eventually(check_ended)


@contextlib.contextmanager
def partition(node, *others):
    """Drop what a node exchanges with the others. The client still reaches them all."""
    addresses = ", ".join(other.address for other in others)
    rules = f"""
        table bridge cut {{
            chain forward {{
                type filter hook forward priority 0
                ip saddr {node.address} ip daddr {{ {addresses} }} drop
                ip daddr {node.address} ip saddr {{ {addresses} }} drop
            }}
        }}
    """
    output_of(*AS_NEIGHBOR, "nft", "-f", "-", stdin=rules.encode())
    try:
        yield
    finally:
        output_of(*AS_NEIGHBOR, "nft", "delete table bridge cut")
