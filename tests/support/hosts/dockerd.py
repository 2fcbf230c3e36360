"""A private dockerd for tests and benchmarks, with its own directory, socket, bridge and containerd. It leaves nothing behind.

It can run next to any other dockerd on the machine: by default it changes neither the firewall nor sysctls (published ports use
Docker's userland proxy), and its bridge has a unique name and subnet. Options:

- `namespace`: run in this network namespace, such as that of a test host. There dockerd creates `docker0` itself, exactly as
  after a fresh installation.
- `isolated`: run in a new network namespace, for features that need host-wide names (swarm mode's docker_gwbridge). The bridge
  gets an unusual subnet, so that it can't be mistaken for the machine's own `docker0`.
- `hostname`: the host name that dockerd sees.
- `firewall`: create the usual iptables rules. Use this only inside a network namespace.
- `default_ip`: the address for published ports that specify none.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.support.hosts.shared_state import command_lines

PATH = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"

USES_CONTAINERD_STORE = bool(os.environ.get("STACKD_CONTAINERD_STORE"))
"""True if the engines of tests use the containerd image store, as new installations of Docker 29 do."""
WITH_HOSTNAME = ("unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"')
"""A command prefix that runs a program with the host name given as the next argument. Network namespaces don't have their
own.
"""

START_SECONDS = 60.0
"""Timeout for dockerd to start. It takes less than a second on an idle machine."""
STOP_SECONDS = 20.0


class PrivateDockerd:
    """A dockerd with its state in `directory`. It can be stopped, killed and restarted; `close` removes everything."""

    def __init__(
        self,
        directory: Path,
        *,
        isolated: bool = False,
        namespace: str = "",
        hostname: str = "",
        firewall: bool = False,
        default_ip: str = "",
    ) -> None:
        self.directory = directory
        self.socket = directory / "docker.sock"
        self.url = f"unix://{self.socket}"
        self._name = f"sdt{secrets.token_hex(4)}"
        self._isolated = isolated
        self._hostname = hostname
        self._firewall = firewall
        self.settings: dict[str, Any] = {"ip": default_ip} if default_ip else {}
        """The content of daemon.json at the next start."""
        self.wrapper: tuple[str, ...] = ()
        """A command prefix for the next start."""
        if USES_CONTAINERD_STORE:
            self.settings["features"] = {"containerd-snapshotter": True}
        self._namespace = self._name if isolated else namespace
        self._uses_docker0 = bool(namespace) and not isolated
        self._process: subprocess.Popen[bytes] | None = None
        directory.mkdir(parents=True, exist_ok=True)
        if not self._uses_docker0:
            self._make_network()

    def start(self) -> None:
        """Start dockerd, and wait until its API responds."""
        arguments = ["--data-root", "data", "--exec-root", "exec", "--pidfile", "pid", "-H", f"unix://{self.socket}"]
        arguments += [] if self._uses_docker0 else [f"--bridge={self._name}"]
        arguments += [] if self._firewall else ["--iptables=false", "--ip-masq=false", "--ip-forward=false"]
        arguments += ["--config-file", "daemon.json", "--cgroup-parent", f"/{self._name}"]
        (self.directory / "daemon.json").write_text(json.dumps(self.settings))
        (self.directory / "pid").unlink(missing_ok=True)
        for option in ("--data-root", "--exec-root", "--pidfile", "--config-file"):
            place = arguments.index(option) + 1
            arguments[place] = str(self.directory / arguments[place])
        enter = ["nsenter", f"--net=/run/netns/{self._namespace}"] if self._namespace else []
        enter += [*WITH_HOSTNAME, self._hostname] if self._hostname else []
        with (self.directory / "dockerd.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*enter, *self.wrapper, "dockerd", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, "PATH": PATH},
                start_new_session=True,
            )
        wait_until(self._responds, START_SECONDS, f"dockerd did not start, see {self.directory}/dockerd.log")

    @property
    def group(self) -> str:
        """Return the name of the parent cgroup of this dockerd's containers."""
        return self._name

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def revive(self) -> None:
        """Start dockerd again if it has exited."""
        if not self.is_running:
            self.start()

    def stop(self) -> None:
        """Stop dockerd with SIGTERM, which also stops its containers."""
        self._end(signal.SIGTERM)

    def kill(self) -> None:
        """Kill dockerd with SIGKILL, which leaves its containers running."""
        self._end(signal.SIGKILL)

    def power_off(self) -> None:
        """Kill dockerd and its containers, and remove the state that a reboot would."""
        self.kill()
        self._end_shims()
        self._remove_cgroups()
        self._remove_mounts()
        shutil.rmtree(self.directory / "exec")

    def signal(self, number: signal.Signals) -> None:
        """Send a signal such as SIGSTOP or SIGCONT to dockerd."""
        assert self._process is not None
        self._process.send_signal(number)

    def close(self) -> None:
        """Stop dockerd, and remove its containers, networks, cgroups and files."""
        try:
            if self._process is None or self._process.poll() is not None:
                self.start()
            self._remove_containers_and_networks()
        finally:
            self.stop()
            self._remove_network()
            self._remove_cgroups()
            self._end_shims()
            self._remove_mounts()
            shutil.rmtree(self.directory)

    def import_image(self, name: str, archive: bytes, *changes: str) -> str:
        """Import a root file system as the image `name`, and return its ID. `changes` are Dockerfile instructions."""
        options = [word for change in changes for word in ("--change", change)]
        return self.docker("import", *options, "-", name, data=archive).strip()

    def docker(self, *arguments: str, data: bytes | None = None) -> str:
        """Run the Docker CLI against this dockerd, and return its output."""
        command = ["docker", "-H", self.url, *arguments]
        done = subprocess.run(command, input=data, capture_output=True, check=False, timeout=60)
        if done.returncode:
            raise RuntimeError(f"{' '.join(command)}: {done.stderr.decode().strip()}")
        return done.stdout.decode()

    def remove_containers(self, find: Callable[[], list[str]] | None = None) -> None:
        """Remove the containers that `find` lists, or all. Wait for removals that Swarm or a killed daemon has begun."""

        def are_removed() -> bool:
            containers = find() if find else self.docker("ps", "--all", "--quiet").split()
            try:
                if containers:
                    self.docker("rm", "--force", "--volumes", *containers)
            except RuntimeError as error:
                if "already in progress" not in str(error):
                    raise
                return False
            return True

        wait_until(are_removed, STOP_SECONDS, "the containers were not removed")

    def inspect(self, container: str) -> Any:
        return json.loads(self.docker("inspect", container))[0]

    def processes(self) -> set[int]:
        """Return the PIDs in all of this dockerd's containers, including containers that it has lost track of."""
        found: set[int] = set()
        for group in self._cgroups():
            with contextlib.suppress(OSError):  # the cgroup has just been removed
                found.update(map(int, (group / "cgroup.procs").read_text().split()))
        return found

    def _end_shims(self) -> None:
        """Kill the containerd shims that a killed dockerd left behind."""
        place = os.fsencode(self.directory)
        for pid, command in command_lines().items():
            argv = command.split(b"\0")
            if os.path.basename(argv[0]).startswith(b"containerd-shim") and any(word.startswith(place) for word in argv):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def _responds(self) -> bool:
        if self._process is None or self._process.poll() is not None:
            raise RuntimeError(f"dockerd has exited: {(self.directory / 'dockerd.log').read_text()[-2000:]}")
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(START_SECONDS)
            connection.connect(str(self.socket))
            connection.sendall(b"GET /version HTTP/1.0\r\n\r\n")
            return b" 200 " in connection.recv(4096).partition(b"\r\n")[0]
        return False

    def _end(self, signum: int) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        process.send_signal(signum)
        try:
            process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        self._await_containerd()

    def _await_containerd(self) -> None:
        """Wait for containerd to exit after dockerd, and remove its PID file.

        A new dockerd would mistake the old process for a running containerd, even while it is only a zombie.
        """
        pid_file = self.directory / "exec/containerd/containerd.pid"

        def over() -> bool:
            try:
                return not Path(f"/proc/{int(pid_file.read_text())}/cmdline").read_bytes()
            except OSError, ValueError:
                return True

        wait_until(over, STOP_SECONDS, "containerd did not exit")
        pid_file.unlink(missing_ok=True)

    def _remove_containers_and_networks(self) -> None:
        self.remove_containers()
        self.docker("network", "prune", "--force")  # their bridges would outlive dockerd

    def _make_network(self) -> None:
        if self._isolated:
            _run("ip", "netns", "add", self._name)
            self._ip("link", "set", "lo", "up")
        subnet = ipaddress.IPv4Network("172.31.0.0/24") if self._namespace else _free_subnet()
        # Set a fixed MAC address, as dockerd does. Otherwise it changes as containers join, and their ARP entries go stale.
        self._ip("link", "add", self._name, "address", f"02:42:{secrets.token_bytes(4).hex(':')}", "type", "bridge")
        self._ip("address", "add", f"{subnet[1]}/24", "dev", self._name)
        self._ip("link", "set", self._name, "up")

    def _remove_network(self) -> None:
        if self._isolated:
            _run("ip", "netns", "delete", self._name)
        else:
            self._ip("link", "delete", "docker0" if self._uses_docker0 else self._name)

    def _ip(self, *arguments: str) -> None:
        _run("ip", *(("-n", self._namespace) if self._namespace else ()), *arguments)

    def _cgroups(self) -> list[Path]:
        """Return this dockerd's cgroups in every hierarchy, children before parents."""
        own = [*Path("/sys/fs/cgroup").glob(f"*/{self._name}"), Path("/sys/fs/cgroup") / self._name]
        return [path for group in own for path in (*group.glob("*"), group) if path.is_dir()]

    def _remove_cgroups(self) -> None:
        """Remove the container cgroups that a killed dockerd left behind, and kill the processes in them."""
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        with contextlib.suppress(TimeoutError):
            wait_until(lambda: not self.processes(), STOP_SECONDS, "container processes did not exit")
        for group in self._cgroups():
            with contextlib.suppress(OSError):
                group.rmdir()

    def _remove_mounts(self) -> None:
        """Unmount everything under the state directory. A killed dockerd leaves mounts behind, and the next one stacks more on
        top.
        """
        points = [line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
        for point in reversed(points):
            if Path(point).is_relative_to(self.directory):
                _run("umount", "--lazy", point)


@contextlib.contextmanager
def private_dockerd(
    *, isolated: bool = False, namespace: str = "", hostname: str = "", firewall: bool = False, default_ip: str = ""
) -> Iterator[PrivateDockerd]:
    """Run a dockerd in a temporary directory inside the block, and remove it afterwards."""
    directory = Path(tempfile.mkdtemp(prefix="stackd-dockerd-"))
    engine = PrivateDockerd(
        directory, isolated=isolated, namespace=namespace, hostname=hostname, firewall=firewall, default_ip=default_ip
    )
    try:
        engine.start()
        yield engine
    finally:
        engine.close()


def wait_until(predicate: Any, seconds: float, failure: str) -> None:
    """Wait until `predicate()` is true. Raise TimeoutError with the message `failure` after `seconds`."""
    deadline = time.monotonic() + seconds
    while not predicate():
        if time.monotonic() > deadline:
            raise TimeoutError(failure)
        time.sleep(0.02)


def _free_subnet() -> ipaddress.IPv4Network:
    """Return a /24 subnet that overlaps no address or route on this machine."""
    used = [
        ipaddress.IPv4Network(word, strict=False)
        for line in _run("ip", "-4", "route", "show", "table", "all").splitlines()
        for word in line.split()[:2]
        if word[0].isdigit()
    ]
    candidates = list(ipaddress.IPv4Network("172.28.0.0/14").subnets(new_prefix=24))
    secrets.SystemRandom().shuffle(candidates)
    return next(net for net in candidates if not any(net.overlaps(other) for other in used))


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, check=True, timeout=30, env={**os.environ, "PATH": PATH})
    return done.stdout.decode()
