"""The real ufw and firewalld on a test host, with their settings in a temporary directory instead of the machine's."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.namespaces import Host

_WITH_SETTINGS = (
    'mount --bind "$0/ufw" /etc/ufw; mount --bind "$0/default" /etc/default/ufw; mount -t tmpfs run /run; eval "$1"'
)


class Ufw:
    """The ufw of one host. It is disabled at first."""

    def __init__(self, host: Host, directory: Path) -> None:
        self._host = host
        self._directory = directory
        shutil.copytree("/etc/ufw", directory / "ufw")
        shutil.copy("/etc/default/ufw", directory / "default")

    def shell(self, commands: str) -> str:
        """Run shell commands on the host, in which `ufw` uses this object's settings."""
        return self._host.run("unshare", "--mount", "sh", "-ec", _WITH_SETTINGS, str(self._directory), commands)


@contextlib.contextmanager
def private_bus(directory: Path) -> Iterator[str]:
    """Run a D-Bus daemon, and provide its address for DBUS_SYSTEM_BUS_ADDRESS."""
    command = ["dbus-daemon", "--session", "--nofork", "--print-address", f"--address=unix:path={directory}/bus"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as bus:
        try:
            yield bus.stdout.readline().strip()
        finally:
            bus.kill()


@contextlib.contextmanager
def firewalld_on(host: Host, directory: Path) -> Iterator[None]:
    """Run firewalld with its default settings on a host. DBUS_SYSTEM_BUS_ADDRESS must name a private bus."""
    shutil.copytree("/etc/firewalld", directory / "firewalld")
    options = f"--nofork --nopid --system-config {directory}/firewalld --log-file {directory}/firewalld.log"
    script = f"mkdir -p /run/firewalld; mount -t tmpfs run /run/firewalld; exec firewalld {options}"

    def is_running() -> bool:
        return subprocess.run(["firewall-cmd", "--state"], capture_output=True, check=False).returncode == 0

    with subprocess.Popen([*host.enter, "unshare", "--mount", "sh", "-ec", script]) as daemon:
        try:
            wait_until(is_running, 120, "firewalld did not start")
            yield
        finally:
            daemon.kill()
