"""Builds the root disk of the trial's guests: Debian 13 with the package installed, and as little else running as possible.

A node keeps its state on a second disk, so the root disk is built anew from the checkout for each run.
"""

from __future__ import annotations

import filecmp
import lzma
import shutil
from pathlib import Path

from tests.support.hosts.debian_tree import package_relations
from tests.vm.guest import output_of
from tests.vm.image import CHECKOUT, GATEWAY, SUBNET, Image

DATA_DIRECTORY = "/var/lib/stackd"
DAEMON = ("usr/lib/stackd/bin/python3", "usr/local/lib/patient_daemon.py")
HOLD_DAEMON = "/run/hold-daemon"
"""While this file exists, systemd doesn't start the daemon again."""

_CODE = "usr/lib/stackd/packages/stackd"
_PACKAGES = """
    linux-image-cloud-amd64 initramfs-tools systemd-sysv dbus openssh-server drbd-utils dmsetup e2fsprogs kmod mount iproute2
    procps wireguard-tools docker.io iptables
"""

# An emulated CPU spends over half of a usual boot on finding devices. So these two scripts name the few that a guest has.
_INIT = """\
#!/busybox sh
/busybox mount -t devtmpfs dev /dev
/busybox insmod /virtio_blk.ko
/busybox mount -t ext4 /dev/vda /root
exec /busybox switch_root /root /sbin/init
"""
# The data disk is behind the device mapper, whose table can be replaced with one that returns errors.
_SET_UP = f"""\
modprobe --all virtio_net virtio_rng dm_mod
ip address add {SUBNET}.$(tr -dc 0-9 </proc/sys/kernel/hostname)/24 dev eth0
ip link set eth0 up
ip route add default via {GATEWAY}
dmsetup create data --noudevsync --table "0 $(blockdev --getsz /dev/vdb) linear /dev/vdb 0"
mkdir -p {DATA_DIRECTORY}
mount -t ext4 /dev/dm-0 {DATA_DIRECTORY}
"""
_SET_UP_UNIT = """\
[Unit]
DefaultDependencies=no
Before=local-fs.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -e /etc/set-up.sh
[Install]
WantedBy=sysinit.target
"""
_DAEMON_SETTINGS = f"""\
[Service]
ExecCondition=test ! -e {HOLD_DAEMON}
ExecStart=
ExecStart=/{DAEMON[0]} -I /{DAEMON[1]} daemon --data-dir {DATA_DIRECTORY} --log-level info $STACKD_OPTIONS
WatchdogSec=600
"""
_UNUSED_UNITS = """
    haproxy.service getty.target systemd-logind.service systemd-pstore.service systemd-hwdb-update.service ldconfig.service
    systemd-journal-catalog-update.service systemd-update-done.service systemd-sysusers.service systemd-firstboot.service
    systemd-networkd-wait-online.service systemd-tmpfiles-clean.timer systemd-binfmt.service dev-hugepages.mount
    sys-kernel-debug.mount sys-kernel-tracing.mount sys-kernel-config.mount sys-fs-fuse-connections.mount
    systemd-udev-trigger.service systemd-network-generator.service systemd-random-seed.service systemd-remount-fs.service
    modprobe@.service systemd-tmpfiles-setup-dev-early.service systemd-user-sessions.service
"""


class TrialImage(Image):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.initrd = directory / "initrd.cpio"

    def build_for(self, package: Path, executor: str) -> None:
        self.tree.bootstrap("trixie")
        self.tree.satisfy([*_PACKAGES.split(), *package_relations(package, "Depends")])
        self._install(package)
        self.copy_code()
        self.configure()
        root = self.tree.root
        (root / "etc/set-up.sh").write_text(_SET_UP)
        (root / "etc/systemd/system/set-up.service").write_text(_SET_UP_UNIT)
        (root / "etc/systemd/system/stackd.service.d").mkdir(exist_ok=True)
        (root / "etc/systemd/system/stackd.service.d/trial.conf").write_text(_DAEMON_SETTINGS)
        self.tree.run(f"""
            rm -f /usr/lib/systemd/system-generators/* /var/lib/dbus/machine-id
            echo 'STACKD_OPTIONS="--executor {executor}"' >/etc/default/stackd
            echo '127.0.0.1 localhost' >/etc/hosts
            echo 'nameserver 127.0.0.1' >/etc/resolv.conf
            echo 'UsePAM no' >/etc/ssh/sshd_config.d/trial.conf
            usermod --shell /bin/dash --password '*' root
            mkdir -p /var/log/journal
            systemctl mask {" ".join(_UNUSED_UNITS.split())}
            systemctl {"enable" if executor == "docker" else "disable"} docker.service docker.socket containerd.service
            systemctl disable systemd-networkd
            systemctl enable set-up stackd
        """)
        self._write_initrd()
        self.write_disk()

    def copy_code(self) -> bool:
        """Bring the installed modules and their bytecode up to date with the checkout. Return True if any has changed."""
        installed = self.tree.root / _CODE
        for module in installed.rglob("*.py"):
            if not (CHECKOUT / "stackd" / module.relative_to(installed)).exists():
                module.unlink()
        names = output_of("git", "-C", CHECKOUT / "stackd", "ls-files", "--cached", "--others", "--exclude-standard").split()
        targets = {CHECKOUT / "stackd" / name: installed / name for name in names}
        targets[Path(__file__).with_name("patient_daemon.py")] = self.tree.root / DAEMON[1]
        has_changed = False
        for source, target in targets.items():
            if source.is_file() and not (target.exists() and filecmp.cmp(source, target, shallow=False)):
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(source, target)
                has_changed = True
        self.tree.run(f"/{DAEMON[0]} -I -m compileall -q /{_CODE}")
        return has_changed

    def pack_newer_code(self) -> bytes:
        """Return a tar archive of what `copy_code` has changed since the disk was built."""
        self.tree.run(f"find /{_CODE} /{DAEMON[1]} -type f -newer /etc/fstab | tar -cf /tmp/code.tar -T -")
        return (self.tree.root / "tmp/code.tar").read_bytes()

    def _install(self, package: Path) -> None:
        copy = self.tree.root / "root/stackd.deb"
        if copy.exists() and filecmp.cmp(package, copy, shallow=False):
            return
        shutil.copy(package, self.tree.root / "tmp/stackd.deb")
        self.tree.run("dpkg --install /tmp/stackd.deb; mv /tmp/stackd.deb /root")

    def _write_initrd(self) -> None:
        folder = self.initrd.with_suffix("")
        for name in ("dev", "root"):
            (folder / name).mkdir(parents=True, exist_ok=True)
        release = self.kernel.resolve().name.removeprefix("vmlinuz-")
        driver = self.tree.root / f"usr/lib/modules/{release}/kernel/drivers/block/virtio_blk.ko.xz"
        (folder / "virtio_blk.ko").write_bytes(lzma.decompress(driver.read_bytes()))
        shutil.copy(shutil.which("busybox"), folder)
        (folder / "init").write_text(_INIT)
        (folder / "init").chmod(0o755)
        output_of("sh", "-ec", 'cd "$0"; find . | busybox cpio -o -H newc >"$1"', folder, self.initrd)
