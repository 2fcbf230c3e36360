"""Keeps this node's proxy as managers say: starts it, finds it again after a restart of the daemon, and repairs it.

The proxy listens in the host's own network, and lives in one of its own that has nothing but the networks of the tasks. It has
its sockets from us, so it needs no right to open any. It runs while there is a name to serve, and outlives the daemon.
"""

from __future__ import annotations

import errno
import logging
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Protocol

from stackd.base.errors import StackdError
from stackd.base.latest import Latest
from stackd.engine.state.values import Attachment
from stackd.ingress.desired_state import NOTHING, NodeEntry, known_after
from stackd.ingress.haproxy_config import BACKENDS, FILES, ROOM, configuration, mark_of
from stackd.ingress.haproxy_runtime import Runtime
from stackd.util.reconciler import ReconcilerThread
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

LOOK_SECONDS = 2.0
"""How often the proxy is looked at though nothing has changed."""

SWEEP_SECONDS = 0.02
"""How soon tasks are looked at that are to go, and have requests left; then ever less often."""

START_SECONDS = 10.0
END_SECONDS = 5.0

BACKLOG = 4096

NAMESPACE = "namespace"
"""The file of the proxy's network namespace, in its directory."""

_PATH = ":/usr/local/sbin:/usr/sbin:/sbin"
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


class Surroundings(Protocol):
    """What the proxy needs of its host."""

    def connect(self, attachments: Sequence[Attachment]) -> Path | None:
        """Have the proxy's network namespace on these networks, and no others; its file. None if the host can't have one."""
        ...

    def forget(self, folder: Path) -> None:
        """Remove the directory of a proxy that has ended, and its network namespace."""
        ...

    def inside(self, namespace: Path, function: Callable[[], Any]) -> Any:
        """What `function` returns in a network namespace."""
        ...

    def sweep(self, end: Callable[[Path], None]) -> None:
        """Remove what other nodes of this host have left that are gone for good. `end` ends the proxy in a directory."""
        ...

    def holder(self, port: int) -> str:
        """Who listens at a TCP port of this host; "" if that can't be told."""
        ...


def haproxy() -> str | None:
    """The program, if it is installed."""
    return shutil.which("haproxy", path=os.environ.get("PATH", "") + _PATH)


class Proxy:
    """That of one node. Safe to call from any thread."""

    def __init__(self, surroundings: Surroundings) -> None:
        self.remark = ""
        """Why requests aren't taken, as a clause; "" if they are, or needn't be."""
        self._around = surroundings
        self._known = NOTHING
        self._took = Latest()
        self._has_removed_orphans = False
        self._checked_at = 0.0
        self._drain_backoff = Backoff(SWEEP_SECONDS, LOOK_SECONDS)
        self._runtime: Runtime | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._connected: tuple[Attachment, ...] | None = None
        self._folder: Path | None = None
        self._doors: tuple[tuple[int, int], bool] | None = None
        """Where the proxy that is known listens, and whether it answers authorities there."""
        self._thread = ReconcilerThread[tuple[float, NodeEntry]]("entry", self._reconcile, self._idle)

    def open(self) -> None:
        self._thread.start()

    def heed(self, message: NodeEntry) -> None:
        """A manager says what is to be served. Returns at once."""
        self._thread.submit((time.monotonic(), message))

    def seconds(self, share: float) -> float:
        """Within which time this share of the last changes was served."""
        return self._took.within(share)

    def settled(self) -> Future[None]:
        """Done once all that managers have said so far is served, or can't be."""
        return self._thread.barrier()

    def close(self) -> None:
        """Let go; the proxy goes on."""
        self._thread.close()

    def remove(self) -> None:
        """End, and the proxy with it."""
        self.close()
        self._stop()

    def _reconcile(self, _is_requested: bool) -> None:
        updates = self._thread.drain()
        for _, message in updates:
            self._known = known_after(self._known, message)
        if updates:
            self._try_to_settle(has_changed=True, is_look=False)
            self._took.note(time.monotonic() - updates[0][0])
            self._drain_backoff.reset()

    def _idle(self) -> float | None:
        """Check the proxy for drift and remove drained servers. Return the seconds until the next check."""
        if not self._has_removed_orphans:
            self._has_removed_orphans = True
            try:
                self._around.sweep(end_proxy)
            except OSError as error:
                log.warning("failed to remove orphaned ingress proxies: error=%s", error)
        is_look = self._runtime is None or time.monotonic() - self._checked_at >= LOOK_SECONDS
        if is_look:
            self._checked_at = time.monotonic()
        self._try_to_settle(has_changed=False, is_look=is_look)
        if self._runtime is not None and self._runtime.is_draining:
            return self._drain_backoff.next_delay()  # draining a WebSocket can take hours
        return LOOK_SECONDS if self._known.ports is not None else None

    def _try_to_settle(self, *, has_changed: bool, is_look: bool) -> None:
        """What has changed is served first; whoever waits for that needn't wait until everything was looked at."""
        try:
            if self._known.ports is None or not self._known.sites:
                if has_changed:
                    self._stop()
                remark = ""
            else:
                remark = self._settle(self._known, self._known.ports, has_changed=has_changed, is_look=is_look)
        except (OSError, StackdError) as error:
            remark = error.message if isinstance(error, StackdError) else error.strerror or str(error)
            self._runtime = None  # it is looked at anew
        except Exception:
            log.exception("host names not compared with the proxy")
            self._runtime, remark = None, "an error in stackd, which its log has"
        if remark and remark != self.remark:
            log.warning("host names aren't served here: reason=%s", remark)
        self.remark = remark

    def _settle(self, known: NodeEntry, ports: tuple[int, int], *, has_changed: bool, is_look: bool) -> str:
        """Bring everything to what is wanted; what keeps that from being so."""
        program = haproxy()
        if program is None:
            return "haproxy isn't installed (on Debian: apt-get install haproxy)"
        if self._connected != known.attachments or is_look:
            namespace = self._around.connect(known.attachments)
            if namespace is None:
                return "this node has no networks of the cluster, which takes root, nftables and VXLAN"
            self._connected, self._folder = known.attachments, namespace.parent
        assert self._folder is not None
        doors = ports, known.by_tls
        is_to_find = self._runtime is None or is_look or doors != self._doors
        is_new = is_to_find and self._find_or_start(program, self._folder, ports, by_tls=known.by_tls)
        self._doors = doors
        assert self._runtime is not None
        if has_changed or is_look or is_new:
            self._runtime.apply(known)
        if not has_changed:
            self._runtime.sweep()
        return f"more than {BACKENDS} services have names" if self._runtime.lacking_room(known) else ""

    def _find_or_start(self, program: str, folder: Path, ports: tuple[int, int], *, by_tls: bool) -> bool:
        """Have a proxy that is ours and listens at these ports; whether it wasn't known."""
        runtime = self._runtime or Runtime(folder)
        is_known = self._runtime is not None
        if self._child is not None and self._child.poll() is not None:
            log.warning("the proxy has ended: code=%s", self._child.returncode)
            self._child, is_known = None, False
        try:
            info = runtime.info()
        except OSError:
            info = {}
        if info and (
            info.get("description") != mark_of(ports, by_tls=by_tls) or not _lives_in(info["Pid"], folder / NAMESPACE)
        ):
            self._end(folder)
            info = {}
        if not info:
            self._start(program, folder, ports, runtime, by_tls=by_tls)
            is_known = False
        runtime.read(chains=not is_known)
        self._runtime = runtime
        return not is_known

    def _start(self, program: str, folder: Path, ports: tuple[int, int], runtime: Runtime, *, by_tls: bool) -> None:
        """Raises StackdError if a port is taken, or it doesn't start."""
        for name in FILES:
            (folder / name).write_text("")
        (folder / ROOM).mkdir(mode=0o755, exist_ok=True)
        listeners = [self._listen(port) for port in ports]
        try:
            plain, secure = ([one.fileno() for one in sockets] for sockets in listeners)
            path, notes = folder / "haproxy.cfg", folder / "log"
            path.write_text(configuration(str(folder), plain, secure, ports, by_tls=by_tls))
            command = [program, "-db", "-f", str(path)]
            with notes.open("wb") as output:
                self._child = self._around.inside(
                    folder / NAMESPACE,
                    lambda: subprocess.Popen(
                        command,
                        stdin=subprocess.DEVNULL,
                        stdout=output,
                        stderr=output,
                        pass_fds=(*plain, *secure),
                        start_new_session=True,
                        cwd="/",
                    ),
                )
        finally:
            for one in (one for sockets in listeners for one in sockets):
                one.close()
        self._await_start(runtime, notes)

    def _await_start(self, runtime: Runtime, notes: Path) -> None:
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            try:
                runtime.info()
                return
            except OSError:
                if self._child is None or self._child.poll() is not None:
                    break
                time.sleep(0.01)
        alerts = [line for line in notes.read_text(errors="replace").splitlines() if "[ALERT]" in line]
        why = alerts[0].partition(" : ")[2] if alerts else "it says nothing"
        raise StackdError("entry.proxy.start", f"haproxy doesn't start: {why}")

    def _listen(self, port: int) -> list[socket.socket]:
        """One socket for IPv4, and one for IPv6 where the host has that."""
        found: list[socket.socket] = []
        for family, address in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
            try:
                found.append(_listener(family, address, port))
            except OSError as error:
                if found and error.errno in _NO_IPV6:
                    continue
                for one in found:
                    one.close()
                holder = self._around.holder(port)
                who = f" by {holder}" if holder else ""
                why = f"is taken{who}" if error.errno == errno.EADDRINUSE else f"can't be used ({error.strerror})"
                raise StackdError("entry.port.taken", f"port {port} {why}") from error
        return found

    def _stop(self) -> None:
        """End the proxy, and leave the networks."""
        folder = self._folder
        if folder is None:
            if (namespace := self._around.connect(())) is None:
                return
            folder = namespace.parent
        self._end(folder)
        self._around.connect(())
        self._around.forget(folder)
        self._runtime, self._connected, self._folder = None, None, None

    def _end(self, folder: Path) -> None:
        end_proxy(folder)
        if self._child is not None:
            self._child.wait(END_SECONDS)
            self._child = None


def _lives_in(pid: str, namespace: Path) -> bool:
    """Whether a process is in the network namespace that a file stands for: somebody may have made that anew."""
    try:
        return Path("/proc", pid, "ns", "net").stat().st_ino == namespace.stat().st_ino
    except OSError:
        return True  # it has ended, which is found out otherwise


def end_proxy(folder: Path) -> None:
    """End the proxy whose files lie there, if one runs."""
    runtime = Runtime(folder)
    deadline = time.monotonic() + END_SECONDS
    try:
        pid = int(runtime.info()["Pid"])
        os.kill(pid, signal.SIGTERM)
        while time.monotonic() < deadline:
            runtime.info()
            time.sleep(0.01)
        os.kill(pid, signal.SIGKILL)
    except (OSError, KeyError):
        pass  # it has ended


def _listener(family: int, address: str, port: int) -> socket.socket:
    found = socket.socket(family, socket.SOCK_STREAM)
    try:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            found.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        found.bind((address, port))
        found.listen(BACKLOG)
    except OSError:
        found.close()
        raise
    return found
