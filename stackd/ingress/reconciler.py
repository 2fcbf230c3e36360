"""Reconciler for this node's ingress proxy: starts HAProxy, adopts it after a daemon restart, and repairs drift.

HAProxy runs in its own network namespace, attached only to the tasks' networks. It inherits listening sockets from the host's
namespace, so it needs no privilege to bind ports. It runs while there is a route to serve, and outlives the daemon.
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
from stackd.base.latest import LatencyWindow
from stackd.engine.state.values import Attachment
from stackd.ingress.desired_state import NOTHING, NodeEntry, known_after
from stackd.ingress.haproxy_config import BACKENDS, FILES, ROOM, configuration, mark_of
from stackd.ingress.haproxy_runtime import Runtime
from stackd.util.reconciler import ReconcilerThread
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

LOOK_SECONDS = 2.0
"""Interval between drift checks of HAProxy when no update arrives."""

SWEEP_SECONDS = 0.02
"""First delay before draining servers are checked for remaining requests. The delay then doubles."""

START_SECONDS = 10.0
END_SECONDS = 5.0

BACKLOG = 4096

NAMESPACE = "namespace"
"""Name of the file that holds the proxy's network namespace, in the proxy's directory."""

_PATH = ":/usr/local/sbin:/usr/sbin:/sbin"
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


class Surroundings(Protocol):
    """The host operations that the ingress reconciler depends on."""

    def connect(self, attachments: Sequence[Attachment]) -> Path | None:
        """Attach the proxy's network namespace to exactly these networks. Return its path, or None if the host can't create
        it.
        """
        ...

    def forget(self, folder: Path) -> None:
        """Remove the directory and the network namespace of a proxy that has exited."""
        ...

    def inside(self, namespace: Path, function: Callable[[], Any]) -> Any:
        """Call `function` inside a network namespace and return its result."""
        ...

    def sweep(self, end: Callable[[Path], None]) -> None:
        """Remove the proxies left behind by deleted nodes on this host. `end` stops the proxy in a given directory."""
        ...

    def holder(self, port: int) -> str:
        """Describe the process that listens on a TCP port of this host, or return "" if it is unknown."""
        ...


def haproxy() -> str | None:
    """Return the path of the haproxy executable, or None if it isn't installed."""
    return shutil.which("haproxy", path=os.environ.get("PATH", "") + _PATH)


class Proxy:
    """Keeps the HAProxy process of one ingress node in its desired state. Thread-safe."""

    def __init__(self, surroundings: Surroundings) -> None:
        self.remark = ""
        """The reason why routes aren't being served, or "" if there is no problem."""
        self._around = surroundings
        self._known = NOTHING
        self._took = LatencyWindow()
        self._has_removed_orphans = False
        self._checked_at = 0.0
        self._drain_backoff = Backoff(SWEEP_SECONDS, LOOK_SECONDS)
        self._runtime: Runtime | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._connected: tuple[Attachment, ...] | None = None
        self._folder: Path | None = None
        self._doors: tuple[tuple[int, int], bool] | None = None
        """The ports of the running proxy, and whether it serves tls-alpn-01 challenges."""
        self._thread = ReconcilerThread[tuple[float, NodeEntry]]("entry", self._reconcile, self._idle)

    def open(self) -> None:
        self._thread.start()

    def heed(self, message: NodeEntry) -> None:
        """Queue an update of the desired state from a manager, without blocking."""
        self._thread.submit((time.monotonic(), message))

    def seconds(self, share: float) -> float:
        """Return a quantile of the time that recent updates took to apply, in seconds."""
        return self._took.percentile(share)

    def settled(self) -> Future[None]:
        """Return a future that completes when all updates so far have been applied to HAProxy, or have failed."""
        return self._thread.barrier()

    def close(self) -> None:
        """Stop the reconciler thread and leave HAProxy running."""
        self._thread.close()

    def remove(self) -> None:
        """Stop the reconciler thread and HAProxy."""
        self.close()
        self._stop()

    def _reconcile(self, _is_requested: bool) -> None:
        updates = self._thread.drain()
        for _, message in updates:
            self._known = known_after(self._known, message)
        if updates:
            self._try_to_settle(has_changed=True, is_look=False)
            self._took.record(time.monotonic() - updates[0][0])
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
        """Reconcile HAProxy and record any failure. Updates get their own pass, so that barriers don't wait for a drift
        check.
        """
        try:
            if self._known.ports is None or not self._known.sites:
                if has_changed:
                    self._stop()
                remark = ""
            else:
                remark = self._settle(self._known, self._known.ports, has_changed=has_changed, is_look=is_look)
        except (OSError, StackdError) as error:
            remark = error.message if isinstance(error, StackdError) else error.strerror or str(error)
            self._runtime = None  # read HAProxy's state again on the next pass
        except Exception:
            log.exception("failed to reconcile the ingress proxy")
            self._runtime, remark = None, "internal error, see the daemon's log"
        if remark and remark != self.remark:
            log.warning("cannot serve HTTP routes on this node: reason=%s", remark)
        self.remark = remark

    def _settle(self, known: NodeEntry, ports: tuple[int, int], *, has_changed: bool, is_look: bool) -> str:
        """Bring HAProxy and its networks to the desired state. Return the reason why that isn't possible, or ""."""
        program = haproxy()
        if program is None:
            return "haproxy is not installed (on Debian: apt-get install haproxy)"
        if self._connected != known.attachments or is_look:
            namespace = self._around.connect(known.attachments)
            if namespace is None:
                return "overlay networks are unavailable on this node: they require root, nftables and VXLAN"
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
        return f"too many services have HTTP routes (the limit is {BACKENDS})" if self._runtime.lacking_room(known) else ""

    def _find_or_start(self, program: str, folder: Path, ports: tuple[int, int], *, by_tls: bool) -> bool:
        """Adopt or start an HAProxy with the right configuration and ports. Return True if it wasn't known before."""
        runtime = self._runtime or Runtime(folder)
        is_known = self._runtime is not None
        if self._child is not None and self._child.poll() is not None:
            log.warning("the ingress proxy exited unexpectedly: code=%s", self._child.returncode)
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
        """Start HAProxy. Raises StackdError if a port is in use or HAProxy fails to start."""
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
        why = alerts[0].partition(" : ")[2] if alerts else "no error in its log"
        raise StackdError("entry.proxy.start", f"failed to start haproxy: {why}")

    def _listen(self, port: int) -> list[socket.socket]:
        """Listen on a port with an IPv4 socket and, if the host has IPv6, an IPv6 socket."""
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
                why = f"is already in use{who}" if error.errno == errno.EADDRINUSE else f"cannot be bound ({error.strerror})"
                raise StackdError("entry.port.taken", f"port {port} {why}") from error
        return found

    def _stop(self) -> None:
        """Stop HAProxy and detach its namespace from all networks."""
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
    """Return True if a process is in the network namespace at this path. The namespace may have been recreated since it
    started.
    """
    try:
        return Path("/proc", pid, "ns", "net").stat().st_ino == namespace.stat().st_ino
    except OSError:
        return True  # the process has exited, which is detected elsewhere


def end_proxy(folder: Path) -> None:
    """Stop the HAProxy whose files are in `folder`, if it is running: SIGTERM first, SIGKILL after a timeout."""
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
        pass  # HAProxy has exited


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
