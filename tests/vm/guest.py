"""A QEMU guest with an emulated CPU, and the network of the guests.

The guests share a bridge in a network namespace that has no other interface. Tests act as a neighbor on that bridge.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any

from stackd.cli.core.invocation import Invocation
from stackd.cli.main import run as run_cli
from tests.vm.image import GATEWAY, SUBNET, Image, mac_address

NAMESPACE = os.environ.get("STACKD_VM_NAMESPACE", "stackd-test-vm")
"""Runs that overlap in time need a name each."""
AS_NEIGHBOR = ("nsenter", f"--net=/run/netns/{NAMESPACE}")
PATIENCE_SECONDS = float(os.environ.get("STACKD_VM_PATIENCE", "300"))
"""Limit for any one step, such as a boot. An emulated CPU is 10 to 20 times slower than a real one."""

_POLL_SECONDS = 2.0
_KERNEL_OPTIONS = "root=/dev/vda rw console=ttyS0 net.ifnames=0 quiet mitigations=off"
_KERNEL_OPTIONS += " systemd.default_device_timeout_sec=600 systemd.default_timeout_start_sec=600"
# QEMU 7.2 translates a program again for each address at which it is loaded. With random addresses, the translations pile up,
# and the whole guest stalls when it reuses their pages under memory pressure.
_KERNEL_OPTIONS += " norandmaps"
# On a busy host, the kernel would distrust its clock and switch to the HPET, which is slow to emulate.
_KERNEL_OPTIONS += " tsc=reliable"


def eventually[T](check: Callable[[], T]) -> T:
    """Call `check` until none of its assertions fails, and return its result."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(_POLL_SECONDS)


def output_of(*command: str | Path, stdin: bytes = b"", check: bool = True, env: dict[str, str] | None = None) -> str:
    """Run a command on this machine, and return its standard output."""
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=2 * PATIENCE_SECONDS, env=env, check=False)
    output = done.stdout.decode(errors="replace")
    assert not (check and done.returncode), f"{command[-1]}: exit {done.returncode}\n{output}{done.stderr.decode()}"
    return output.strip()


def create_network() -> None:
    if Path("/run/netns", NAMESPACE).exists():
        return
    output_of("ip", "netns", "add", NAMESPACE)
    for command in ("link set lo up", "link add switch up type bridge", f"address add {GATEWAY}/24 dev switch"):
        output_of("ip", "-n", NAMESPACE, *command.split())
    output_of(*AS_NEIGHBOR, "sysctl", "-e", "net.ipv4.ip_forward=0", "net.bridge.bridge-nf-call-iptables=0")


def remove_network() -> None:
    output_of("ip", "netns", "delete", NAMESPACE, check=False)


class Guest:
    """One virtual machine. Its state is in files, so a later test run can use a guest that is still running."""

    def __init__(self, number: int, image: Image, directory: Path) -> None:
        self.name = f"node{number}"
        self.address = f"{SUBNET}.{number}"
        self.directory = directory / self.name
        self._number = number
        self._image = image
        self._sockets = Path("/run", f"{NAMESPACE}-{number}")  # the path of a socket must be short
        self._cli_environment = {"STACKD_HOST": f"unix://{self._sockets}/api"}

    def power_on(self, memory_mib: int = 2048, more_options: Sequence[str] = ()) -> None:
        """Start the emulator, unless it is running. Doesn't wait for the boot."""
        if self._pid():
            return
        disk, tap = self.directory / "disk.qcow2", f"tap{self._number}"
        if not disk.exists():
            self.directory.mkdir(parents=True, exist_ok=True)
            output_of("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", self._image.disk, disk)
        output_of("ip", "-n", NAMESPACE, "tuntap", "add", tap, "mode", "tap")
        output_of("ip", "-n", NAMESPACE, "link", "set", tap, "master", "switch", "up")
        options = {
            "-accel": "tcg",
            "-machine": "q35",
            "-cpu": "Nehalem",  # has what Python's wheels need, and no vector instructions that are slow to emulate
            "-m": str(memory_mib),
            "-display": "none",
            "-kernel": self._image.kernel,
            "-initrd": self._image.initrd,
            "-append": f"{_KERNEL_OPTIONS} systemd.hostname={self.name}",
            "-drive": f"file={disk},if=virtio,cache=unsafe",
            "-netdev": f"tap,id=net,ifname={tap},script=no,downscript=no",
            "-serial": f"file:{self.directory}/console.log",
            "-pidfile": self.directory / "pid",
        }
        network_card = f"virtio-net-pci,netdev=net,romfile=,mac={mac_address(self._number)}"
        arguments = [word for option in options.items() for word in option]
        devices = ("-nodefaults", "-device", "virtio-rng-pci", "-device", network_card)
        output_of(*AS_NEIGHBOR, "qemu-system-x86_64", *arguments, *devices, *more_options, "-daemonize")

    @property
    def memory_mib(self) -> int:
        """Return the guest's memory, or 0 if it is off."""
        words = Path(f"/proc/{pid}/cmdline").read_text().split("\0") if (pid := self._pid()) else []
        return int(words[words.index("-m") + 1]) if words else 0

    def power_off(self) -> None:
        """Cut the power: whatever the guest hasn't written to its disk is lost."""
        self.disconnect()
        if pid := self._pid():
            os.kill(pid, signal.SIGTERM)
            while self._pid():
                time.sleep(0.1)
        output_of("ip", "-n", NAMESPACE, "link", "delete", f"tap{self._number}", check=False)

    def destroy(self) -> None:
        """Cut the power and delete the disk. The logs stay."""
        self.power_off()
        (self.directory / "disk.qcow2").unlink(missing_ok=True)
        shutil.rmtree(self._sockets, ignore_errors=True)

    def wait_for_boot(self, after: str = "") -> str:
        """Wait until a boot whose ID isn't `after` has finished, and return its ID."""

        def booted() -> str:
            boot_id = self.run("cat /proc/sys/kernel/random/boot_id")
            assert boot_id != after, f"{self.name} has not rebooted"
            return boot_id

        boot_id = eventually(booted)
        self.run("systemctl is-system-running --wait", check=False)
        return boot_id

    def run(self, script: str, *, stdin: bytes = b"", check: bool = True) -> str:
        """Run a shell script as root in the guest, and return its output. With `check`, each command must succeed."""
        self._connect()
        return output_of(*self._ssh(), f"set -e\n{script}" if check else script, stdin=stdin, check=check)

    def command(self, script: str) -> tuple[str, ...]:
        """Return the command that runs a shell script as root in the guest, and stops at its first failure."""
        self._connect()
        return (*self._ssh(), f"set -e\n{script}")

    def stackd(self, *arguments: str | Path) -> str:
        """Run this checkout's command line against the guest's daemon, which is much faster than running it in the guest."""
        self._connect()
        return output_of(sys.executable, "-m", "stackd.cli", *arguments, env={**os.environ, **self._cli_environment})

    def json(self, *arguments: str) -> Any:
        """Return the JSON output of a command, whatever its exit code. It runs in this process, so that polling is cheap."""
        self._connect()
        with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()) as errors:
            run_cli([*arguments, "-o", "json"], Invocation(environment=self._cli_environment))
        assert output.getvalue(), f"stackd {' '.join(arguments)} failed on {self.name}: {errors.getvalue()}"
        return json.loads(output.getvalue())

    def wait_for_daemon(self) -> None:
        eventually(lambda: self.json("version", "--daemon"))

    def save_journal(self) -> None:
        if self._is_connected():
            (self.directory / "journal.log").write_text(self.run("journalctl --no-pager --merge", check=False))

    def _pid(self) -> int | None:
        try:
            pid = int((self.directory / "pid").read_text())
            return pid if bytes(self.directory) in Path(f"/proc/{pid}/cmdline").read_bytes() else None
        except OSError, ValueError:
            return None

    def _ssh(self, *arguments: str) -> tuple[str, ...]:
        settings = ("BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=ERROR")
        settings += ("ConnectTimeout=60", "ServerAliveInterval=15", "ServerAliveCountMax=8", "StreamLocalBindUnlink=yes")
        settings += (f"IdentityFile={self._image.key}", f"ControlPath={self._sockets}/ssh")
        return (*AS_NEIGHBOR, "ssh", "-F", "none", *(f"-o{one}" for one in settings), *arguments, f"root@{self.address}")

    def _is_connected(self) -> bool:
        return subprocess.run(self._ssh("-O", "check"), capture_output=True, check=False).returncode == 0

    def _connect(self) -> None:
        """Open the connection that all commands share, since a login takes seconds. It also forwards the daemon's socket."""
        if self._is_connected():
            return
        self._sockets.mkdir(mode=0o700, exist_ok=True)
        (self._sockets / "ssh").unlink(missing_ok=True)
        command = self._ssh("-MNf", "-L", f"{self._sockets}/api:/var/lib/stackd/stackd.sock")
        quiet = subprocess.DEVNULL
        done = subprocess.run(command, stdin=quiet, stdout=quiet, stderr=quiet, check=False)
        assert done.returncode == 0, f"cannot log in to {self.name}; see {self.directory}/console.log"

    def disconnect(self) -> None:
        output_of(*self._ssh("-O", "exit"), check=False)
