"""Published ports that take relays in user space: one process for the tasks that share a port, told who takes new clients.

A relay outlives the daemon, which finds it again by the socket in its directory, and ends when its last port is given back.
One that ends by itself is started again. All operations may be repeated and are safe to call from any thread.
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
from stackd.net.ports.rules import Place, PublishedPort
from stackd.net.ports.sharing import Sharing

log = logging.getLogger(__name__)

_SCRIPT = str(Path(relay.__file__).with_name("__main__.py"))
_ANSWER_SECONDS = 10.0
_ANSWER_BYTES = 256


class PortUnusable(Exception):
    """A port of the host can't be had; `number` is the kernel's errno."""

    def __init__(self, place: str, number: int) -> None:
        self.place = place
        self.number = number

    def __str__(self) -> str:
        return f"{self.place}: {os.strerror(self.number)}"


class Relays:
    """The relays below one directory, which is made when there is the first."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._sharing = Sharing()
        self._lock = threading.Lock()
        self._watched: dict[str, int] = {}
        self._is_closed = False

    def reserve(self, name: str, address: str, published: Sequence[PublishedPort]) -> None:
        """Take these ports for a task, or have it share them; until `publish` it gets no clients. A task that had others before
        keeps those where these can't be had. Raises PortUnusable and TaskFault."""
        with self._lock:
            before = self._sharing.published(name)
            self._sharing.hold(name, address, published)
            try:
                for group in self._groups(published, name):
                    self._tell(group)
            except (PortUnusable, TaskFault):
                if before:
                    self._sharing.hold(name, address, before)
                else:
                    self._drop(name)
                raise

    def move(self, name: str, address: str) -> None:
        """Where the task is, if that wasn't known when its ports were taken; the relay is told with the next change."""
        with self._lock:
            self._sharing.move(name, address)

    def publish(self, name: str) -> None:
        """Let the task have new clients. Raises TaskFault."""
        with self._lock:
            self._sharing.open(name)
            self._tell_of(name)

    def has_company(self, name: str) -> bool:
        """Whether another task has one of its ports too."""
        with self._lock:
            return self._sharing.has_company(name)

    def withdraw(self, name: str) -> None:
        """Let it have no new ones; it keeps those that it has."""
        with self._lock:
            if self._sharing.close(name):
                self._let_know(self._groups(self._sharing.published(name), name))

    def vacate(self, name: str) -> None:
        """The task is over: it has its ports no longer."""
        with self._lock:
            self._drop(name)

    def restore(self, name: str, address: str, published: Sequence[PublishedPort], *, is_open: bool) -> None:
        """After a restart, before `reopen`: what a living task has."""
        with self._lock:
            self._sharing.hold(name, address, published)
            if is_open:
                self._sharing.open(name)

    def reopen(self) -> None:
        """Find the relays of an earlier daemon and tell them what is true now; those that nobody needs end."""
        with self._lock:
            found = {entry.name for entry in self._directory.iterdir()} if self._directory.is_dir() else set()
            for group in found | {group for group, *_ in self._members()}:
                self._let_know([group])

    def close(self) -> None:
        """Let go; the relays go on."""
        self._is_closed = True

    def _drop(self, name: str) -> None:
        groups = self._groups(self._sharing.published(name), name)
        self._sharing.drop(name)
        self._let_know(groups)

    def _let_know(self, groups: Iterable[str]) -> None:
        """Tell relays what nobody waits for."""
        for group in groups:
            try:
                self._tell(group)
            except (PortUnusable, TaskFault) as error:
                log.warning("published ports are away: of=%s error=%s", group, error)

    def _tell_of(self, name: str) -> None:
        try:
            for group in self._groups(self._sharing.published(name), name):
                self._tell(group)
        except PortUnusable as error:  # its relay had ended, and somebody was faster
            raise TaskFault("net.port.publish", f"the ports can't be published: {error}", retry=Retry.LATER) from error

    @staticmethod
    def _groups(published: Sequence[PublishedPort], name: str) -> frozenset[str]:
        """Whose relays these ports take."""
        return frozenset(port.sharers or name for port in published)

    def _members(self) -> Iterator[tuple[str, Place, str]]:
        """For each port of each task: whose relay it takes, and the target as the relay is told it ("" before it has one)."""
        for name, port, target, is_open in self._sharing.members():
            place = Place(port.protocol, port.published, port.host_ip)  # unlike rules, a relay knows all from all of IPv4
            yield (
                port.sharers or name,
                place,
                f"{'' if is_open else '!'}{target.address}:{target.port}" if target.address else "",
            )

    def _state(self, group: str) -> str:
        """All that one relay is to do, in its words."""
        leads: dict[Place, list[str]] = {}
        for one, place, target in self._members():
            if one == group:
                leads.setdefault(place, []).append(target)
        lines = (
            f"{place.protocol} {place.number} {place.host_ip or '-'} {' '.join(targets)}\n" for place, targets in leads.items()
        )
        return "".join(lines)

    def _tell(self, group: str) -> None:
        """Have the relay do what is wanted now. It is started if there is none, and ends if nothing is."""
        directory, state = self._directory / group, self._state(group)
        answer = _ask(directory, state or "\n")
        if answer is None and state:
            answer = self._start(group, directory, state)
        if not state:
            shutil.rmtree(directory, ignore_errors=True)
            self._watched.pop(group, None)
            return
        word, *rest = (answer or "").split()
        if word == "unusable":
            if group not in self._watched:
                _ask(directory, "\n")  # it was started for this alone
                shutil.rmtree(directory, ignore_errors=True)
            raise PortUnusable(rest[0], int(rest[1]))
        self._watch(group, int(rest[0]))

    def _start(self, group: str, directory: Path, state: str) -> str:
        process = _spawn(directory)
        threading.Thread(target=process.wait, name=f"relay {group}", daemon=True).start()  # it is our child: reap it
        answer = _ask(directory, state)
        if answer is None:
            complaint = (directory / "faults").read_text(errors="replace").strip().splitlines()[-1:]
            text = f"the relay of published ports has ended: {''.join(complaint) or 'no reason given'}"
            raise TaskFault("net.port.relay", text, retry=Retry.LATER)
        return answer

    def _watch(self, group: str, pid: int) -> None:
        """Start the relay again if it ends while it is needed."""
        if self._watched.get(group) == pid:
            return
        self._watched[group] = pid
        try:
            process = os.pidfd_open(pid)
        except ProcessLookupError:
            return  # the next who has something to tell finds out

        def wait() -> None:
            ended = select.poll()  # select() knows no descriptor above 1,023
            ended.register(process, select.POLLIN)
            ended.poll()
            os.close(process)
            with self._lock:
                if self._is_closed or self._watched.get(group) != pid:
                    return
                log.warning("the relay of published ports has ended, and is started again: of=%s", group)
                self._let_know([group])

        threading.Thread(target=wait, name=f"relay {group}", daemon=True).start()


def _spawn(directory: Path) -> subprocess.Popen[bytes]:
    """A relay that can be asked at once: the socket is there before it is."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with control_address(directory) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as control:
        (directory / CONTROL).unlink(missing_ok=True)
        control.bind(address)
        control.listen(16)
        with open(directory / "faults", "wb") as faults:
            return subprocess.Popen(
                [sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, str(directory)],
                stdin=control.fileno(),
                stdout=faults,
                stderr=faults,
                cwd=directory,
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
                start_new_session=True,
            )


def _ask(directory: Path, text: str) -> str | None:
    """The answer of the relay that has this directory; None if there is none."""
    try:
        with control_address(directory) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
            client.settimeout(_ANSWER_SECONDS)
            client.connect(address)
            client.sendall(text.encode())
            client.shutdown(socket.SHUT_WR)
            return client.recv(_ANSWER_BYTES).decode() or None
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ECONNREFUSED, errno.ECONNRESET, errno.EPIPE):
            log.warning("a relay of published ports doesn't answer: of=%s error=%s", directory.name, error)
        return None
