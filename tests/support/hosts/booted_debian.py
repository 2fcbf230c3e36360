"""Debian servers that boot systemd in their own namespaces, and have only sshd. Their file trees are cached in `build/`.

They share the machine's kernel, but can't change its settings. Their only way out is a relay to the package mirrors.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import socketserver
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from tests.support.cache_lock import cache_lock
from tests.support.hosts.debian_tree import DebianTree
from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.namespaces import Host
from tests.support.images.rootfs import busybox_archive

CACHE = Path(__file__).parents[3] / "build/debian"
MEMORY_BYTES = 1 << 30

_DEBIAN_MIRROR = {"deb.debian.org": 80}
_PYPI_MIRRORS = {"pypi.org": 443, "files.pythonhosted.org": 443}
_RELAY_PORT = 3128
_TO_RELAYS = """
table ip mirrors {{
  chain {hook} {{ type nat hook {hook} priority -100; ip daddr {subnet}.0/24 meta l4proto tcp dnat to :{port}; }}
}}
"""
"""Leaves the ports 80 and 443 free for the proxy."""
_CGROUPS = Path("/sys/fs/cgroup")
_MASKED = ("systemd-sysctl", "systemd-binfmt", "systemd-modules-load", "apparmor", "console-getty", "getty-static")
_BOOT = """
hostname "$1"
mount --bind "$0" "$0"
cd "$0"
mount -t proc proc proc
mount -t sysfs sysfs sys
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
mount -o remount,bind,ro sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev/
mkdir dev/pts dev/net
cp -a /dev/net/tun dev/net/
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . mnt
umount --lazy mnt
exec env -i container=test /sbin/init
"""


def server_tree(suite: str, name: str = "server", *packages: str) -> DebianTree:
    """Return a minimal system with systemd, sshd and these packages. It has no package lists, like a new server."""
    base = DebianTree(CACHE / suite)
    base.bootstrap(suite)
    tree = DebianTree(CACHE / f"{suite}-{name}")
    with cache_lock(tree.root):
        if not tree.root.exists():
            subprocess.run(["cp", "--archive", base.root, tree.root], check=True)
        tree.satisfy(("systemd-sysv", "dbus", "openssh-server", *packages))
        shutil.rmtree(tree.root / "var/lib/apt/lists", ignore_errors=True)
    return tree


@contextlib.contextmanager
def copy_of(tree: DebianTree, root: Path) -> Iterator[Path]:
    subprocess.run(["cp", "--archive", tree.root, root], check=True)
    try:
        yield root
    finally:
        subprocess.run(["rm", "-r", "--one-file-system", root], check=True)


class _Relay(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, address: str, mirror: tuple[str, int]) -> None:
        super().__init__((address, _RELAY_PORT), socketserver.BaseRequestHandler)
        self.mirror = mirror

    def finish_request(self, request, client_address) -> None:
        with socket.create_connection(self.mirror) as mirror:
            threading.Thread(target=_copy, args=(request, mirror), daemon=True).start()
            _copy(mirror, request)


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 20):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def package_mirrors(
    host: Host, root: Path, subnet: str = "127.0.9", hook: str = "output", *, is_laptop: bool = False
) -> Iterator[None]:
    """Let the tree in `root` reach Debian's mirror from a test host. A laptop also reaches PyPI and conda-forge.

    The relays listen in `subnet`. `hook` is where the host's packet filter sees the connections to them.
    """
    mirrors = dict(_DEBIAN_MIRROR)
    if is_laptop:
        mirrors |= _PYPI_MIRRORS | {_conda_host(): 443}
        for path in ("etc/pip.pem", "etc/ssl/certs/ca-certificates.crt"):
            shutil.copy("/etc/ssl/certs/ca-certificates.crt", root / path)
        (root / "etc/pip.conf").write_text("[global]\ncert = /etc/pip.pem\n")
    lines = ["127.0.0.1 localhost"]
    host.run("nft", _TO_RELAYS.format(hook=hook, subnet=subnet, port=_RELAY_PORT))
    with contextlib.ExitStack() as exits:
        for number, mirror in enumerate(mirrors.items(), 1):
            address = f"{subnet}.{number}"
            relay = exits.enter_context(host.call(lambda address=address, mirror=mirror: _Relay(address, mirror)))
            threading.Thread(target=relay.serve_forever, daemon=True).start()
            exits.callback(relay.shutdown)
            lines.append(f"{address} {mirror[0]}")
        (root / "etc/hosts").write_text("\n".join(lines) + "\n")
        (root / "etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
        yield


def _conda_host() -> str:
    from rattler import Channel  # it is large, and few tests have a laptop

    return urlsplit(Channel("conda-forge").base_url).hostname


@dataclass(frozen=True)
class BootedDebian:
    address: str
    command: Callable[[str], Sequence[str]]
    """Returns the command that runs a shell script there as root."""

    @property
    def login(self) -> str:
        return f"root@{self.address}"

    def run(self, script: str) -> str:
        """Run a shell script as root that must succeed, and return its output."""
        done = subprocess.run(self.command(script), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def import_busybox(self, image: str) -> None:
        subprocess.run(self.command(f"docker import - {image} >/dev/null"), input=busybox_archive(), check=True)


@contextlib.contextmanager
def booted_debian(
    tree: DebianTree, root: Path, host: Host, public_key: str, *, is_laptop: bool = False
) -> Iterator[BootedDebian]:
    """Boot a copy of a tree with 1 GiB of memory, and let the key log in as root."""
    with copy_of(tree, root), package_mirrors(host, root, is_laptop=is_laptop), _cgroups(host.namespace) as groups:
        (root / "usr/sbin/policy-rc.d").unlink()
        (root / "etc/hostname").write_text(f"{root.name}\n")
        (root / "etc/machine-id").write_text(f"{os.urandom(16).hex()}\n")
        (root / "root/.ssh").mkdir(exist_ok=True)
        (root / "root/.ssh/authorized_keys").write_text(public_key)
        for unit in _MASKED:
            (root / f"etc/systemd/system/{unit}.service").symlink_to("/dev/null")
        join = "".join(f"echo $$ >{group}/cgroup.procs; " for group in groups) + 'exec "$@"'
        unshare = (
            "setpriv",
            "--pdeathsig=KILL",
            "unshare",
            "--mount",
            "--pid",
            "--uts",
            "--ipc",
            "--cgroup",
            "--fork",
            "--kill-child",
        )
        command = ["sh", "-ec", join, "sh", *host.enter, *unshare, "sh", "-ec", _BOOT, root, root.name]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True) as process:
            try:
                wait_until(lambda: process.poll() is not None or ":22 " in host.run("ss", "-ltn"), 120, "sshd didn't start")
                systemd = int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())
                yield BootedDebian(host.address, lambda script: _command_beside(systemd, script))
            finally:
                process.kill()


def _command_beside(pid: int, script: str) -> list[str]:
    enter = ("nsenter", f"--target={pid}", "--mount", "--uts", "--ipc", "--net", "--pid")
    return [*enter, "env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "bash", "-ec", script]


@contextlib.contextmanager
def _cgroups(name: str) -> Iterator[list[Path]]:
    """Provide a cgroup for systemd, and one with the memory limit if that is in another hierarchy."""
    if (_CGROUPS / "unified").exists():
        groups = [_CGROUPS / "unified" / name, _CGROUPS / "memory" / name]
        limit = "memory.limit_in_bytes"
    else:
        groups = [_CGROUPS / name]
        limit = "memory.max"
    for group in groups:
        group.mkdir()
    try:
        (groups[-1] / limit).write_text(str(MEMORY_BYTES))
        yield groups
    finally:
        wait_until(lambda: "populated 0" in (groups[0] / "cgroup.events").read_text(), 60, "the server didn't stop")
        for group in groups:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
