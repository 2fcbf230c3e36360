"""A task's state directory, which survives daemon restarts. The task's monitor writes most of it.

record     the host resources set up for the task; written last in `prepare`, so it marks the task as prepared
hosts      the task's hosts file (see `network.hosts_files`)
names      the DNS tables to use while the daemon is down (see `monitor.dns_sockets`)
closed     exists while the task's published ports accept no new connections (not yet healthy, or stopping)
monitor, started, exit, log*, control    see `monitor.supervisor`
upper, work, root, stage, tmp, home      the task's file system
container  a link to the files that it has set aside or taken over (see `process.containers`)
faults     the monitor's own error output, normally empty
"""

from __future__ import annotations

import logging
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import msgspec

from stackd.agent.executor.base import ExitStatus
from stackd.agent.executor.exit_status import KILLED_CODE, exit_of
from stackd.agent.executor.monitor.identity import boot_id, process_identity
from stackd.base.records import Pairs, Record, decoder, encode
from stackd.base.time import Instant
from stackd.engine.state.values import Attachment
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

HOSTS_FILE = "hosts"
"""Name of the hosts file in a task's directory."""


class PortRecord(Record):
    """A published port that is forwarded into a task's network namespace. `alone` is True if other replicas don't share it."""

    published: int
    target: int
    protocol: str
    host_ip: str = ""
    alone: bool = False


class NetworkRecord(Record):
    """A task's DNS names and address on one network. An empty address means its address on the node's bridge."""

    network: str
    names: tuple[str, ...]
    address: str = ""


class ResolverRecord(Record):
    """DNS settings of a task that uses stackd's DNS server.

    External names are resolved by `servers`, or, if there are none and `reaches_out` is set, by the host's resolvers.
    """

    reaches_out: bool = True
    servers: tuple[str, ...] = ()


class EngineRecord(Record):
    """The network setup that Docker gave a container.

    `interfaces` counts its interfaces from eth0 on, or is 0 if more may be added at any time. `subnet` and `gateway` are set
    only if eth0 is on Docker's default bridge.
    """

    interfaces: int = 1
    subnet: str = ""
    gateway: str = ""


class TaskRecord(Record):
    """The on-disk record of the addresses, ports and DNS names set up for a task, from which a restarted daemon restores them.

    `address` is "" if the task has no network namespace, and `hosts` is the static part of its hosts file. `attachments` are
    its overlay addresses, and `init` identifies its init process by PID, start time and boot ID.
    Without `resolver`, the task finds other tasks only through its hosts file.

    `relayed` are the ports that go through a userspace proxy, or None for a Docker container. Only those have `engine`.
    """

    name: str
    stack: str
    service: str
    revision: str = ""
    labels: Pairs = ()
    address: str = ""
    ports: tuple[PortRecord, ...] = ()
    networks: tuple[NetworkRecord, ...] = ()
    hosts: str = ""
    attachments: tuple[Attachment, ...] = ()
    init: str = ""
    hostname: str = ""
    resolver: ResolverRecord | None = None
    relayed: tuple[PortRecord, ...] | None = None
    engine: EngineRecord | None = None
    is_confined: bool = False  # unused, but positional
    version: str = ""
    """The version of stackd whose code the task's monitor runs, or "" if it is unknown."""


_decode_record = decoder(TaskRecord).decode


class TaskDirectory:
    """The state directory of one task. The directory may not exist."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def exists(self) -> bool:
        return self.path.is_dir()

    def make(self) -> None:
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)

    def record(self) -> TaskRecord | None:
        """Read the saved addresses, ports and DNS names of the task, or return None if its setup never finished."""
        try:
            record: TaskRecord = _decode_record((self.path / "record").read_bytes())
        except OSError, msgspec.DecodeError:
            return None
        return record

    def write_record(self, record: TaskRecord) -> None:
        write_atomic(self.path / "record", encode(record))

    def monitor_pid(self) -> int:
        """Return the PID of the process that supervises the task, or 0 if it has exited. This is safe against PID reuse."""
        try:
            known = (self.path / "monitor").read_text()
            pid = int(known.split()[0])
            return pid if process_identity(pid) == known else 0
        except OSError, ValueError, IndexError:
            return 0

    def started(self) -> bool:
        """Return True if the task's program was ever started."""
        return (self.path / "started").exists()

    def is_closed(self) -> bool:
        """Return True if the task accepts no new connections."""
        return (self.path / "closed").exists()

    def set_closed(self, closed: bool) -> None:
        """Record whether the task accepts new connections. If the disk is full, a restarted daemon will assume that it does."""
        try:
            (self.path / "closed").touch() if closed else (self.path / "closed").unlink(missing_ok=True)
        except OSError as error:
            log.info("failed to record whether a task accepts connections: task=%s error=%s", self.path.name, error)

    def exit(self) -> ExitStatus | None:
        """Return the task's exit status, or None if it is still running or never ran."""
        try:
            text = (self.path / "exit").read_text()
        except OSError:
            return None
        fields = dict(line.partition("=")[::2] for line in text.splitlines())
        try:
            return exit_of(
                int(fields["code"]),
                at=Instant(int(fields["at"])),
                oom=fields["oom"] == "1",
                cause=fields.get("error", ""),
                is_interrupted=fields.get("interrupted") == "1",
            )
        except KeyError, ValueError:
            return exit_of(KILLED_CODE, at=Instant(0), cause="the file with the task's exit status is corrupt")

    def write_lost(self, at: Instant) -> ExitStatus:
        """Save and return an exit status (killed) for a task whose supervising process died without writing one, for example in
        a host crash.
        """
        cause = "the task's monitor process was killed or the host went down"
        rebooted = self._has_host_rebooted()
        text = f"code={KILLED_CODE}\noom=0\nat={at}\ninterrupted={rebooted:d}\nerror={cause}\n"
        try:
            write_atomic(self.path / "exit", text.encode())
        except OSError as error:  # a task that has filled the disk must end before its layer can go
            log.info("failed to record the end of a task: task=%s error=%s", self.path.name, error)
        return exit_of(KILLED_CODE, at=at, cause=cause, is_interrupted=rebooted)

    def _has_host_rebooted(self) -> bool:
        try:
            return not (self.path / "monitor").read_text().endswith(boot_id())
        except OSError, ValueError:
            return False

    def monitor_error(self) -> str:
        """Return the last line that the process supervising the task wrote to its own stderr, or ""."""
        try:
            lines = (self.path / "faults").read_text(errors="replace").split("\n")
        except OSError:
            return ""
        return next((line.strip() for line in reversed(lines) if line.strip()), "")

    @property
    def layer(self) -> list[Path]:
        """Return the directories with what the task has written outside its volumes."""
        return [self.path / name for name in ("upper", "work", "tmp", "home")]

    def remove_layer(self) -> None:
        for path in self.layer:
            remove_tree(path)

    def remove(self) -> None:
        remove_tree(self.path)


def remove_tree(path: Path) -> None:
    """Remove a directory tree, including read-only directories that a rootless task left behind."""

    def force_remove(function: Callable[[str], object], name: str, _: object) -> None:
        if not os.path.lexists(name):
            return
        os.chmod(os.path.dirname(name), 0o700)
        if function is not os.unlink and os.path.isdir(name):
            was_locked = os.stat(name).st_mode & 0o700 != 0o700
            os.chmod(name, 0o700)
            if was_locked:  # so may be those inside it, as in the work directory of a volatile overlay
                shutil.rmtree(name, onexc=force_remove)
            else:
                shutil.rmtree(name, ignore_errors=True)
        else:
            function(name)

    if path.exists():
        shutil.rmtree(path, onexc=force_remove)
