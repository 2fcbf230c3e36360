"""Manages relays: userspace proxies that forward published ports to tasks. There is one relay process per group of tasks that
share ports.

A relay outlives the daemon, which finds it again by its control socket. It exits when its last port is released, and is
restarted if it dies. All operations are idempotent and thread-safe.
"""

from __future__ import annotations

import errno
import logging
import os
import select
import shutil
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from stackd.base.errors import Retry, TaskFault
from stackd.net import relay
from stackd.net.control_socket import CONTROL, control_address
from stackd.net.ports.rules import HostPort, PublishedPort
from stackd.net.ports.sharing import PortRegistry
from stackd.util.syscalls import pidfd_open

log = logging.getLogger(__name__)

_SCRIPT = str(Path(relay.__file__).with_name("__main__.py"))
_RESPONSE_TIMEOUT_SECONDS = 10.0
_RESPONSE_BYTES = 256


class PortUnusable(Exception):
    """A host port couldn't be bound. `number` is the errno."""

    def __init__(self, host_port: str, number: int) -> None:
        self.host_port = host_port
        self.number = number

    def __str__(self) -> str:
        return f"{self.host_port}: {os.strerror(self.number)}"


class RelayManager:
    """Starts and configures the userspace proxy processes (relays) that forward published ports to tasks. `directory` holds
    their control sockets, and is created when the first one starts.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._ports = PortRegistry()
        self._lock = threading.Lock()
        self._watched: dict[str, int] = {}
        self._is_closed = False

    def reserve(self, name: str, address: str, published: Sequence[PublishedPort]) -> None:
        """Have a userspace proxy bind a task's published host ports, or share them with the tasks that already hold them. The
        task gets no clients until `publish`.

        On failure, the task keeps the ports that it had before. Raises PortUnusable or TaskFault.
        """
        with self._lock:
            before = self._ports.published(name)
            self._ports.register(name, address, published)
            try:
                for group in self._groups(published, name):
                    self._sync(group)
            except PortUnusable, TaskFault:
                if before:
                    self._ports.register(name, address, before)
                else:
                    self._drop(name)
                raise

    def set_address(self, name: str, address: str) -> None:
        """Record a task's IP address if it wasn't known when its published ports were reserved. The userspace proxy for those
        ports receives it with the next configuration update.
        """
        with self._lock:
            self._ports.set_address(name, address)

    def publish(self, name: str) -> None:
        """Start forwarding new clients of a task's published ports to it. Raises TaskFault."""
        with self._lock:
            self._ports.open(name)
            self._sync_task(name)

    def shares_port(self, name: str) -> bool:
        """Return True if another task shares one of this task's published host ports."""
        with self._lock:
            return self._ports.shares_port(name)

    def holds(self, port: PublishedPort) -> bool:
        """Return True if a userspace proxy has already bound this host port for other tasks of the same port-sharing group."""
        with self._lock:
            return any(group == port.group and held[:2] == port.host_port[:2] for group, held, _ in self._members())

    def withdraw(self, name: str) -> None:
        """Stop forwarding new clients of published ports to the task `name`. Existing connections continue."""
        with self._lock:
            if self._ports.close(name):
                self._try_sync(self._groups(self._ports.published(name), name))

    def release_ports(self, name: str) -> None:
        """Release the published host ports of a stopped task, so that the userspace proxy closes those that no other task
        shares.
        """
        with self._lock:
            self._drop(name)

    def restore(self, name: str, address: str, published: Sequence[PublishedPort], *, is_open: bool) -> None:
        """Record the published ports of a running task after a daemon restart, without contacting the userspace proxy that
        serves them. `is_open` means that the task gets new clients. Call this for all tasks before `reopen`.
        """
        with self._lock:
            self._ports.register(name, address, published)
            if is_open:
                self._ports.open(name)

    def reopen(self) -> None:
        """Reconnect to the port-forwarding relay processes of a previous daemon and send them their configuration. Relays that
        aren't needed exit.
        """
        with self._lock:
            found = {entry.name for entry in self._directory.iterdir()} if self._directory.is_dir() else set()
            for group in found | {group for group, *_ in self._members()}:
                self._try_sync([group])

    def close(self) -> None:
        """Stop supervising the port-forwarding relay processes, and leave them running."""
        self._is_closed = True

    def _drop(self, name: str) -> None:
        groups = self._groups(self._ports.published(name), name)
        self._ports.drop(name)
        self._try_sync(groups)

    def _try_sync(self, groups: Iterable[str]) -> None:
        """Send these port-forwarding relay processes their current configuration, and only log failures."""
        for group in groups:
            try:
                self._sync(group)
            except (PortUnusable, TaskFault) as error:
                log.warning("failed to update a port relay, its ports are unavailable: group=%s error=%s", group, error)

    def _sync_task(self, name: str) -> None:
        try:
            for group in self._groups(self._ports.published(name), name):
                self._sync(group)
        except PortUnusable as error:  # the relay had died, and another process bound the port first
            raise TaskFault("net.port.publish", f"cannot publish ports: {error}", retry=Retry.LATER) from error

    @staticmethod
    def _groups(published: Sequence[PublishedPort], name: str) -> frozenset[str]:
        """Return the names of the userspace proxy processes that serve a task's published ports: one per group of tasks that
        share a port, or the task's own `name` for exclusive ports.
        """
        return frozenset(port.group or name for port in published)

    def _members(self) -> Iterator[tuple[str, HostPort, str]]:
        """Yield, for each published port of each task, the name of the proxy process that serves it, the host port and the
        task's `ADDRESS:PORT`. The last is "" until the task has an address, and starts with `!` if the task gets no new
        clients.
        """
        for name, port, target, is_open in self._ports.members():
            # unlike nftables, the relay distinguishes "" from 0.0.0.0
            host_port = HostPort(port.protocol, port.published, port.host_ip)
            yield (
                port.group or name,
                host_port,
                f"{'' if is_open else '!'}{target.address}:{target.port}" if target.address else "",
            )

    def _render_config(self, group: str) -> str:
        """Return the complete configuration of one port-forwarding relay process, in the format of its control protocol."""
        targets_by_port: dict[HostPort, list[str]] = {}
        for one, host_port, target in self._members():
            if one == group:
                targets_by_port.setdefault(host_port, []).append(target)
        lines = (
            f"{host_port.protocol} {host_port.number} {host_port.host_ip or '-'} {' '.join(targets)}\n"
            for host_port, targets in targets_by_port.items()
        )
        return "".join(lines)

    def _sync(self, group: str) -> None:
        """Send a port-forwarding relay process its configuration. Start it if it isn't running; it exits if it has no ports
        left.
        """
        directory, state = self._directory / group, self._render_config(group)
        response = _request(directory, state or "\n")
        if response is None and state:
            response = self._start(group, directory, state)
        if not state:
            shutil.rmtree(directory, ignore_errors=True)
            self._watched.pop(group, None)
            return
        status, *rest = (response or "").split()
        if status == "unusable":
            if group not in self._watched:
                _request(directory, "\n")  # the relay was started only for this request
                shutil.rmtree(directory, ignore_errors=True)
            raise PortUnusable(rest[0], int(rest[1]))
        self._watch(group, int(rest[0]))

    def _start(self, group: str, directory: Path, state: str) -> str:
        process = _spawn(directory)
        threading.Thread(target=process.wait, name=f"relay {group}", daemon=True).start()  # reap our child process
        response = _request(directory, state)
        if response is None:
            last_line = (directory / "faults").read_text(errors="replace").strip().splitlines()[-1:]
            text = f"the relay for published ports exited: {''.join(last_line) or 'no error output'}"
            raise TaskFault("net.port.relay", text, retry=Retry.LATER)
        return response

    def _watch(self, group: str, pid: int) -> None:
        """Restart the port-forwarding relay process if it exits while it is still needed."""
        if self._watched.get(group) == pid:
            return
        self._watched[group] = pid
        try:
            process = pidfd_open(pid)
        except ProcessLookupError:
            return  # the next update restarts the relay

        def wait() -> None:
            ended = select.poll()  # select() can't handle descriptors above 1023
            ended.register(process, select.POLLIN)
            ended.poll()
            os.close(process)
            with self._lock:
                if self._is_closed or self._watched.get(group) != pid:
                    return
                log.warning("the relay for published ports exited, restarting it: group=%s", group)
                self._try_sync([group])

        threading.Thread(target=wait, name=f"relay {group}", daemon=True).start()


def _spawn(directory: Path) -> subprocess.Popen[bytes]:
    """Start a port-forwarding relay process. Its control socket is bound first, so it can be contacted immediately."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with control_address(directory) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as control:
        (directory / CONTROL).unlink(missing_ok=True)
        control.bind(address)
        control.listen(16)
        with open(directory / "faults", "wb") as error_log:
            return subprocess.Popen(
                [sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, str(directory)],
                stdin=control.fileno(),
                stdout=error_log,
                stderr=error_log,
                cwd=directory,
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
                start_new_session=True,
            )


def _request(directory: Path, text: str) -> str | None:
    """Send a request to the port-forwarding relay process in `directory`. Return its response, or None if it has exited.

    Raises TaskFault if the relay is too slow to respond. It must not be replaced then, because it still holds its ports.
    """
    try:
        with control_address(directory) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
            client.settimeout(_RESPONSE_TIMEOUT_SECONDS)
            client.connect(address)
            client.sendall(text.encode())
            client.shutdown(socket.SHUT_WR)
            return client.recv(_RESPONSE_BYTES).decode() or None
    except TimeoutError:
        text = f"the relay for published ports did not respond within {_RESPONSE_TIMEOUT_SECONDS:g} s"
        raise TaskFault("net.port.relay", text, retry=Retry.LATER) from None
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ECONNREFUSED, errno.ECONNRESET, errno.EPIPE):
            log.warning("failed to contact the relay for published ports: group=%s error=%s", directory.name, error)
        return None
