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
from stackd.base.latency import LatencyWindow
from stackd.engine.state.values import Attachment
from stackd.ingress.desired_state import NO_INGRESS, NodeIngress, merge_ingress_update
from stackd.ingress.haproxy_config import BACKENDS, CHROOT, FILES, config_description, render_config
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.util.reconciler import ReconcilerThread
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 2.0
"""Interval at which HAProxy's actual routes are compared with the desired ones, to repair external changes, when no update
arrives.
"""

DRAIN_CHECK_SECONDS = 0.02
"""Initial delay before checking whether the tasks removed from HAProxy have finished their requests. The delay doubles with
each check.
"""

START_TIMEOUT_SECONDS = 10.0
STOP_TIMEOUT_SECONDS = 5.0

BACKLOG = 4096

NAMESPACE = "namespace"
"""Name of the file, in HAProxy's state directory, on which its network namespace is bind-mounted."""

_PATH = ":/usr/local/sbin:/usr/sbin:/sbin"
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


class IngressHost(Protocol):
    """The operating system operations needed to run HAProxy as the ingress proxy: managing its network namespace, and finding
    the process that occupies a port.
    """

    def connect(self, attachments: Sequence[Attachment]) -> Path | None:
        """Attach the ingress proxy's network namespace to exactly these networks. Return its path, or None if the host can't
        create it.
        """
        ...

    def remove(self, folder: Path) -> None:
        """Remove the state directory and the network namespace of an ingress proxy (HAProxy) that has exited."""
        ...

    def inside(self, namespace: Path, function: Callable[[], Any]) -> Any:
        """Call `function` inside a network namespace and return its result."""
        ...

    def remove_orphans(self, end: Callable[[Path], None]) -> None:
        """Remove the HAProxy ingress proxies that were left on this host by stackd nodes that have since been deleted. `end`
        stops the proxy that uses a given directory.
        """
        ...

    def port_owner(self, port: int) -> str:
        """Describe the process that listens on a TCP port of this host, or return "" if it is unknown."""
        ...


def find_haproxy() -> str | None:
    """Return the path of the haproxy executable, or None if it isn't installed."""
    return shutil.which("haproxy", path=os.environ.get("PATH", "") + _PATH)


class IngressReconciler:
    """Keeps the HAProxy process of one ingress node in its desired state. Thread-safe."""

    def __init__(self, host: IngressHost) -> None:
        self.warning = ""
        """The reason why routes aren't being served, or "" if there is no problem."""
        self._host = host
        self._desired = NO_INGRESS
        self._apply_seconds = LatencyWindow()
        self._has_removed_orphans = False
        self._checked_at = 0.0
        self._route_failure = ""
        self._drain_backoff = Backoff(DRAIN_CHECK_SECONDS, CHECK_INTERVAL_SECONDS)
        self._runtime: HaproxyRuntime | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._connected: tuple[Attachment, ...] | None = None
        self._folder: Path | None = None
        self._listeners: tuple[tuple[int, int], bool] | None = None
        """The HTTP and HTTPS ports of the running HAProxy, and whether it answers ACME tls-alpn-01 challenges."""
        self._thread = ReconcilerThread[tuple[float, NodeIngress]]("entry", self._reconcile, self._idle)

    def open(self) -> None:
        self._thread.start()

    def submit(self, message: NodeIngress) -> None:
        """Queue a manager's update of the desired HTTP routes and certificates, without blocking."""
        self._thread.submit((time.monotonic(), message))

    def apply_seconds(self, quantile: float) -> float:
        """Return a quantile of the time that recent route updates took to apply to HAProxy, in seconds."""
        return self._apply_seconds.percentile(quantile)

    def barrier(self) -> Future[None]:
        """Return a future that completes when all HTTP route and certificate updates submitted so far have been applied to
        HAProxy, or have failed.
        """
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
            self._desired = merge_ingress_update(self._desired, message)
        if updates:
            self._try_apply(has_changed=True, is_check=False)
            self._apply_seconds.record(time.monotonic() - updates[0][0])
            self._drain_backoff.reset()

    def _idle(self) -> float | None:
        """Check HAProxy for drift from its desired state and remove drained backend servers. Return the seconds until the next
        check.
        """
        if not self._has_removed_orphans:
            self._has_removed_orphans = True
            try:
                self._host.remove_orphans(stop_proxy)
            except OSError as error:
                log.warning("failed to remove orphaned ingress proxies: error=%s", error)
        is_check = self._runtime is None or time.monotonic() - self._checked_at >= CHECK_INTERVAL_SECONDS
        if is_check:
            self._checked_at = time.monotonic()
        self._try_apply(has_changed=False, is_check=is_check)
        if self._runtime is not None and self._runtime.is_draining:
            return self._drain_backoff.next_delay()  # draining a WebSocket can take hours
        return CHECK_INTERVAL_SECONDS if self._desired.ports is not None else None

    def _try_apply(self, *, has_changed: bool, is_check: bool) -> None:
        """Start, update or stop HAProxy to match the desired HTTP routes, and store any failure in `warning`. The slower check
        for external changes (`is_check`) runs separately from route updates, so that it doesn't delay callers who wait for an
        update.
        """
        try:
            if self._desired.ports is None or not self._desired.sites:
                if has_changed:
                    self._stop()
                warning = ""
            else:
                warning = self._apply(self._desired, self._desired.ports, has_changed=has_changed, is_check=is_check)
        except (OSError, StackdError) as error:
            warning = error.message if isinstance(error, StackdError) else error.strerror or str(error)
            self._runtime = None  # read HAProxy's state again on the next pass
        except Exception:
            log.exception("failed to reconcile the ingress proxy")
            self._runtime, warning = None, "internal error, see the daemon's log"
        if warning and warning != self.warning:
            log.warning("cannot serve HTTP routes on this node: reason=%s", warning)
        self.warning = warning

    def _apply(self, desired: NodeIngress, ports: tuple[int, int], *, has_changed: bool, is_check: bool) -> str:
        """Attach HAProxy to the networks of its backend tasks, start it if necessary and load the desired routes. Return the
        reason why that isn't possible, or "".
        """
        program = find_haproxy()
        if program is None:
            return "haproxy is not installed (on Debian: apt-get install haproxy)"
        if self._connected != desired.attachments or is_check:
            namespace = self._host.connect(desired.attachments)
            if namespace is None:
                return "overlay networks are unavailable on this node: they require root, nftables and VXLAN"
            self._connected, self._folder = desired.attachments, namespace.parent
        assert self._folder is not None
        listeners = ports, desired.by_tls
        must_find = self._runtime is None or is_check or listeners != self._listeners
        is_new = must_find and self._find_or_start(program, self._folder, ports, by_tls=desired.by_tls)
        self._listeners = listeners
        assert self._runtime is not None
        if has_changed or is_check or is_new:
            self._route_failure = self._runtime.apply(desired)
        if not has_changed:
            self._runtime.remove_drained()
        if self._runtime.exceeds_backends(desired):
            return f"too many services have HTTP routes (the limit is {BACKENDS})"
        return self._route_failure

    def _find_or_start(self, program: str, folder: Path, ports: tuple[int, int], *, by_tls: bool) -> bool:
        """Reuse the running HAProxy if it has the right configuration and ports, and otherwise start a new one. Return True if
        it was just started or discovered, so that its routes must be loaded.
        """
        runtime = self._runtime or HaproxyRuntime(folder)
        is_known = self._runtime is not None
        if self._child is not None and self._child.poll() is not None:
            log.warning("the ingress proxy exited unexpectedly: code=%s", self._child.returncode)
            self._child, is_known = None, False
        try:
            info = runtime.info()
        except OSError:
            info = {}
        if info and (
            info.get("description") != config_description(ports, by_tls=by_tls)
            or not _is_in_namespace(info["Pid"], folder / NAMESPACE)
        ):
            self._terminate(folder)
            info = {}
        if not info:
            self._start(program, folder, ports, runtime, by_tls=by_tls)
            is_known = False
        runtime.read(chains=not is_known)
        self._runtime = runtime
        return not is_known

    def _start(self, program: str, folder: Path, ports: tuple[int, int], runtime: HaproxyRuntime, *, by_tls: bool) -> None:
        """Start HAProxy. Raises StackdError if a port is in use or HAProxy fails to start."""
        for name in FILES:
            (folder / name).write_text("")
        (folder / CHROOT).mkdir(mode=0o755, exist_ok=True)
        listeners = [self._listen(port) for port in ports]
        try:
            plain, secure = ([one.fileno() for one in sockets] for sockets in listeners)
            path, log_path = folder / "haproxy.cfg", folder / "log"
            path.write_text(render_config(str(folder), plain, secure, ports, by_tls=by_tls))
            command = [program, "-db", "-f", str(path)]
            with log_path.open("wb") as output:
                self._child = self._host.inside(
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
        self._await_start(runtime, log_path)

    def _await_start(self, runtime: HaproxyRuntime, log_path: Path) -> None:
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            try:
                runtime.info()
                return
            except OSError:
                if self._child is None or self._child.poll() is not None:
                    break
                time.sleep(0.01)
        alerts = [line for line in log_path.read_text(errors="replace").splitlines() if "[ALERT]" in line]
        reason = alerts[0].partition(" : ")[2] if alerts else "no error in its log"
        raise StackdError("entry.proxy.start", f"failed to start haproxy: {reason}")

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
                owner = self._host.port_owner(port)
                by_owner = f" by {owner}" if owner else ""
                reason = (
                    f"is already in use{by_owner}" if error.errno == errno.EADDRINUSE else f"cannot be bound ({error.strerror})"
                )
                raise StackdError("entry.port.taken", f"port {port} {reason}") from error
        return found

    def _stop(self) -> None:
        """Stop HAProxy and detach its namespace from all networks."""
        folder = self._folder
        if folder is None:
            if (namespace := self._host.connect(())) is None:
                return
            folder = namespace.parent
        self._terminate(folder)
        self._host.connect(())
        self._host.remove(folder)
        self._runtime, self._connected, self._folder = None, None, None

    def _terminate(self, folder: Path) -> None:
        stop_proxy(folder)
        if self._child is not None:
            self._child.wait(STOP_TIMEOUT_SECONDS)
            self._child = None


def _is_in_namespace(pid: str, namespace: Path) -> bool:
    """Return True if a process is in the network namespace mounted at this path. This detects a namespace that was recreated
    after the process started.
    """
    try:
        return Path("/proc", pid, "ns", "net").stat().st_ino == namespace.stat().st_ino
    except OSError:
        return True  # the process has exited, which is detected elsewhere


def stop_proxy(folder: Path) -> None:
    """Stop the HAProxy whose files are in `folder`, if it is running: SIGTERM first, SIGKILL after a timeout."""
    runtime = HaproxyRuntime(folder)
    deadline = time.monotonic() + STOP_TIMEOUT_SECONDS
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
