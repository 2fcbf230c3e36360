"""Builds the guests' disk image: Debian 13 with Docker, ufw and firewalld, and the package file in root's home directory.

Debian is installed once and cached. Only the build uses the network: apt's Debian mirror and pip's index.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from tests.released.releases import PREVIOUS_RELEASE
from tests.support.hosts.debian_tree import DebianTree, package_relations

CHECKOUT = Path(__file__).parents[2]
OLD_INSTALLATION = f"/srv/installation-{PREVIOUS_RELEASE}"
"""Where the image keeps /opt/stackd as the previous release's install guide makes it."""

SUBNET = "10.88.0"
GATEWAY = f"{SUBNET}.254"

_BOOT_PACKAGES = ("linux-image-cloud-amd64", "initramfs-tools")
_PACKAGES = """
    systemd-sysv systemd-resolved dbus openssh-server apparmor ufw firewalld iptables
    docker.io docker-cli docker-buildx python3-venv ca-certificates bash-completion curl iproute2 procps sudo wireguard-tools
    drbd-utils
"""

_NETWORK = """\
[Match]
MACAddress={mac}
[Network]
Address={subnet}.{number}/24
Gateway={gateway}
DNS={gateway}
"""


def mac_address(number: int) -> str:
    return f"52:54:00:88:00:{number:02x}"


class Image:
    """The files from which guests boot. One image serves all guests: the MAC address selects the IP address."""

    def __init__(self, directory: Path) -> None:
        self.tree = DebianTree(directory / "root")
        self.disk = directory / "disk.raw"
        self.key = directory / "key"
        self.kernel = self.tree.root / "vmlinuz"
        self.initrd = self.tree.root / "initrd.img"

    def build(self, package: Path) -> None:
        """Build the disk. It has the package's dependencies, since guests reach no mirror, but the package isn't installed."""
        self.tree.bootstrap("trixie")
        self.tree.satisfy([*_BOOT_PACKAGES, *_PACKAGES.split(), *package_relations(package, "Depends")])
        self._install_old_release()
        self._add_package(package)
        self.configure()
        self.tree.run(
            """
            systemctl enable systemd-resolved
            systemctl disable firewalld
            echo '127.0.0.1 localhost' >/etc/hosts
            ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
            """
        )
        self.write_disk()

    def copy_from(self, tree: DebianTree) -> None:
        """Take a server's files, and add only what a guest needs to boot. `write_disk` completes the image."""
        if not self.tree.root.exists():
            self.tree.root.parent.mkdir(parents=True, exist_ok=True)
            subprocess.run(["cp", "--archive", tree.root, self.tree.root], check=True)
        self.tree.satisfy(_BOOT_PACKAGES)
        self.configure()

    def write_disk(self) -> None:
        (self.tree.root / "usr/sbin/policy-rc.d").unlink()
        self.disk.unlink(missing_ok=True)
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", self.tree.root, self.disk, "8G"], check=True)

    def _install_old_release(self) -> None:
        root = self.tree.root
        if (root / OLD_INSTALLATION[1:]).exists():
            return
        archive = subprocess.run(["git", "archive", PREVIOUS_RELEASE], cwd=CHECKOUT, check=True, capture_output=True).stdout
        (root / "tmp/old.tar").write_bytes(archive)
        shutil.copy(os.environ.get("PIP_CERT", "/etc/ssl/certs/ca-certificates.crt"), root / "tmp/pip.pem")
        index = {name: os.environ[name] for name in ("PIP_INDEX_URL",) if name in os.environ}
        self.tree.run(
            f"""
            cd "$(mktemp -d)" && tar -xf /tmp/old.tar
            python3 -m venv --clear /opt/stackd
            /opt/stackd/bin/pip install --require-hashes -r packaging/requirements.txt
            /opt/stackd/bin/pip install --no-deps .
            mv /opt/stackd {OLD_INSTALLATION}
            rm -r /tmp/*
            """,
            PIP_CERT="/tmp/pip.pem",
            PIP_NO_CACHE_DIR="1",
            **index,
        )

    def _add_package(self, package: Path) -> None:
        for old in (self.tree.root / "root").glob("*.deb"):
            old.unlink()
        shutil.copy(package, self.tree.root / "root")
        self.tree.precompile(package)

    def configure(self) -> None:
        root = self.tree.root
        if not self.key.exists():
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key], check=True)
        (root / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
        shutil.copy(self.key.with_suffix(".pub"), root / "root/.ssh/authorized_keys")
        for number in (1, 2, 3):
            text = _NETWORK.format(mac=mac_address(number), subnet=SUBNET, number=number, gateway=GATEWAY)
            (root / f"etc/systemd/network/10-node{number}.network").write_text(text)
        self.tree.run(
            """
            systemctl enable systemd-networkd
            systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer fstrim.timer
            systemctl mask e2scrub_reap.service
            rm -rf /etc/hostname /var/lib/apt/lists/*
            : >/etc/machine-id
            echo '/dev/vda / ext4 defaults 0 0' >/etc/fstab
            """
        )
