"""Reconciler for this node's ingress proxy: starts HAProxy, adopts it after a daemon restart, and repairs drift.

HAProxy runs in its own network namespace, attached only to the tasks' networks. It inherits listening sockets from the host's
namespace, so it needs no privilege to bind ports. It runs while there is a route to serve, and outlives the daemon.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence, Set
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from stackd.base.errors import StackdError
from stackd.base.ids import TaskId
from stackd.base.latency import LatencyWindow
from stackd.engine.state.values import Attachment
from stackd.ingress.desired_state import NO_INGRESS, HealthPlan, NodeIngress, merge_ingress_update
from stackd.ingress.haproxy_config import CHROOT, ProxyOptions, config_description
from stackd.ingress.haproxy_process import (
    find_haproxy,
    listen,
    listeners_of,
    rotate_logs,
    start_proxy,
    stop_proxy,
    supports_lua,
)
from stackd.ingress.haproxy_runtime import GRACE_SECONDS, CommandRejected, HaproxyRuntime, certificates_in
from stackd.ingress.haproxy_tables import plan_tables
from stackd.ingress.hung_sessions import BusyServer, Connection, Hang, Peer, has_ended, hung_ports
from stackd.ingress.passwords import PasswordVerifier
from stackd.ingress.requests.keeper import RequestKeeper
from stackd.ingress.traffic import TrafficMeter
from stackd.util.reconciler import ReconcilerThread
from stackd.util.replaced_code import find_replaced_code
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

_LISTENERS_NAMESPACE = Path("/proc/thread-self/ns/net")
"""The reconciler's thread opens the proxy's ports, so the clients' connections are in its network namespace."""

CHECK_INTERVAL_SECONDS = 2.0
"""Interval at which HAProxy's actual routes are compared with the desired ones, to repair external changes, when no update
arrives.
"""

DRAIN_CHECK_SECONDS = 0.02
"""Initial delay before checking whether the tasks removed from HAProxy have finished their requests. The delay doubles with
each check.
"""

CANARY_CHECK_SECONDS = 0.2
"""Interval at which the responses of a canary are counted and reported. Clients get a bad canary's errors until then."""

UPDATE_RETRY_SECONDS = 30.0
"""Delay before an updated HAProxy that failed to start is tried again."""

NAMESPACE = "namespace"
"""Name of the file, in HAProxy's state directory, on which its network namespace is bind-mounted."""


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

    def serve_sockets(self, desired: NodeIngress) -> None:
        """Start or stop answering on the sockets to which HAProxy sends webhooks and the dashboard's requests."""
        ...

    def check_health(self, folder: Path, plan: HealthPlan | None) -> None:
        """Have other nodes probed for the health path of the proxy in `folder`, or with None, end that. Raises OSError."""
        ...

    def tasks_on_networks(self) -> Set[TaskId] | None:
        """Return the tasks of this node's networks that haven't ended, on any node, or None if they are unknown."""
        ...

    def connections(self, namespace: Path) -> Sequence[Connection]:
        """Return the open TCP connections of a network namespace. Raises OSError."""
        ...

    def abort_connections(self, namespace: Path, peer: Peer, ports: Set[int]) -> None:
        """Make the connections of a network namespace from the local `ports` to `peer` fail. Raises OSError."""
        ...

    def port_owner(self, port: int) -> str:
        """Describe the process that listens on a TCP port of this host, or return "" if it is unknown."""
        ...


class IngressReconciler:
    """Keeps the HAProxy process of one ingress node in its desired state. It logs to `access_log` and `requests`.
    Thread-safe.

    `report_now` is called in the reconciler's thread when `is_down` changes, or `traffic` has urgent counts.
    """

    def __init__(
        self,
        host: IngressHost,
        access_log: Path = Path(os.devnull),
        report_now: Callable[[], object] = lambda: None,
        requests: RequestKeeper | None = None,
    ) -> None:
        self.traffic = TrafficMeter()
        self.warning = ""
        """The reason why routes aren't being served, or "" if there is no problem."""
        self.is_down = False
        """True while there are routes, and no HAProxy takes them."""
        self._host = host
        self._report_now = report_now
        self._access_log = access_log
        self._requests = requests
        self.desired = self._received = NO_INGRESS
        """The last whole update, and the same with the parts of an update that is still arriving."""
        self._apply_seconds = LatencyWindow()
        self._has_removed_orphans = False
        self._checked_at = 0.0
        self._route_failure = self._update_failure = ""
        self._health_failure = ""
        self._update_at = 0.0
        self._drain_backoff = Backoff(DRAIN_CHECK_SECONDS, CHECK_INTERVAL_SECONDS)
        self._hangs: dict[BusyServer, Hang] = {}
        self._runtime: HaproxyRuntime | None = None
        self._children: list[subprocess.Popen[bytes]] = []
        self._verifier: PasswordVerifier | None = None
        self._has_lua: bool | None = None
        self._connected: tuple[Attachment, ...] | None = None
        self._folder: Path | None = None
        self._options: ProxyOptions | None = None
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
        self._close_verifier()

    def remove(self) -> None:
        """Stop the reconciler thread and HAProxy."""
        self.close()
        self._stop()

    def _reconcile(self, _is_requested: bool) -> None:
        updates = self._thread.drain()
        for _, message in updates:
            self._received = merge_ingress_update(self._received, message)
            if not message.is_continued:
                self.desired = self._received
        if not all(message.is_continued for _, message in updates):
            if self._requests is not None:
                self._requests.follow(self.desired)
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
        interval = CANARY_CHECK_SECONDS if self._runtime is not None and self._runtime.has_canaries else CHECK_INTERVAL_SECONDS
        if self._runtime is not None and self._runtime.is_draining:
            return min(interval, self._drain_backoff.next_delay())  # draining a WebSocket can take hours
        return interval if self.desired.ports is not None else None

    def _try_apply(self, *, has_changed: bool, is_check: bool) -> None:
        """Start, update or stop HAProxy to match the desired HTTP routes, and store any failure in `warning`. The slower check
        for external changes (`is_check`) runs separately from route updates, so that it doesn't delay callers who wait for an
        update.
        """
        try:
            if self.desired.ports is None or not self.desired.sites:
                if has_changed:
                    self._stop()
                warning = ""
            else:
                warning = self._apply(self.desired, self.desired.ports, has_changed=has_changed, is_check=is_check)
        except (OSError, StackdError) as error:
            warning = _cause(error)
            self._runtime = None  # read HAProxy's state again on the next pass
        except Exception:
            log.exception("failed to reconcile the ingress proxy")
            self._runtime, warning = None, "internal error, see the daemon's log"
        if warning and warning != self.warning:
            log.warning("cannot serve HTTP routes on this node: reason=%s", warning)
        self.warning = warning
        is_down = bool(warning) and self._runtime is None
        if is_down != self.is_down:
            self.is_down = is_down
            self._report_now()

    def _apply(self, desired: NodeIngress, ports: tuple[int, int], *, has_changed: bool, is_check: bool) -> str:
        """Attach HAProxy to the networks of its backend tasks, start it if necessary and load the desired routes. Return the
        reason why that isn't possible, or "".
        """
        program = find_haproxy()
        if program is None:
            return "haproxy is not installed (on Debian: apt-get install haproxy)"
        if has_changed or is_check:
            self._host.serve_sockets(desired)
        if self._connected != desired.attachments or is_check:
            namespace = self._host.connect(desired.attachments)
            if namespace is None and not desired.attachments:
                return "no service with a route is on a network that the proxy can join"
            if namespace is None:
                return "overlay networks are unavailable on this node: they require root, nftables and VXLAN"
            self._connected, self._folder = desired.attachments, namespace.parent
        assert self._folder is not None
        if self._requests is not None:
            self._requests.attach(self._folder)
        if self._has_lua is None:
            self._has_lua = supports_lua(program)
        options = ProxyOptions(
            ports, desired.by_tls, desired.settings.header_limit, self._has_lua, desired.settings.health_path
        )
        must_find = self._runtime is None or is_check or options != self._options
        is_new = must_find and self._find_or_start(program, self._folder, options)
        self._options = options
        assert self._runtime is not None
        if has_changed or is_check or is_new:
            self._report_departed_clients(self._runtime, ports)  # first, because the change may give their requests a task
            self._route_failure = self._runtime.apply(desired)
            if desired.health is not None or is_new:  # turning the path off replaces the proxy
                self._health_failure = self._check_health(self._folder, desired.health)
        if self._runtime.measure_canaries(self.traffic):
            self._report_now()
        if is_check:
            self._runtime.measure(self.traffic)
            if self.traffic.has_errors:  # a release may end before the next heartbeat
                self._report_now()
            rotate_logs(self._folder, self._access_log)
        if not has_changed:
            self._abort_hung_connections(self._folder / NAMESPACE, self._runtime.remove_drained())
        if desired.settings.trusted_proxies and not self._has_lua:
            return "trusted proxies need an HAProxy that was built with Lua"
        return self._route_failure or self._update_failure or self._health_failure

    def _check_health(self, folder: Path, plan: HealthPlan | None) -> str:
        """Pass on the plan for the health path. Return the reason why that isn't possible, or ""."""
        try:
            self._host.check_health(folder, plan)
        except OSError as error:
            return f"the health path may pass wrongly (routes are served): {_cause(error)}"
        return ""

    def _report_departed_clients(self, runtime: HaproxyRuntime, ports: tuple[int, int]) -> None:
        """Stop the wait of requests whose clients have left. HAProxy may not notice that for one that has found its task dead,
        because that task's backend also serves the clients that only half-close.
        """
        if not runtime.has_waiting_requests():
            return
        try:
            clients = (one for one in self._host.connections(_LISTENERS_NAMESPACE) if one.port in ports)
            runtime.report_departed(client.peer for client in clients if not client.is_established)
        except (OSError, CommandRejected) as error:
            log.warning("failed to tell the proxy which clients have left, it may deliver their requests: error=%s", error)

    def _abort_hung_connections(self, namespace: Path, busy: Sequence[BusyServer]) -> None:
        """Abort the connections that have waited for an ended task for GRACE_SECONDS, in which its last packets can arrive."""
        now = time.monotonic()
        try:
            hung = self._find_hung(namespace, busy)
            self._hangs = {server: self._hangs.get(server) or Hang(now, ports) for server, ports in hung.items()}
            for server in [server for server, hang in self._hangs.items() if now - hang.since >= GRACE_SECONDS]:
                self._host.abort_connections(namespace, server.peer, self._hangs.pop(server).ports)
                log.info("aborted the proxy's connections to a task that has ended: task=%s", server.task)
        except OSError as error:
            log.warning("failed to abort the proxy's connections to ended tasks, their requests will time out: error=%s", error)

    def _find_hung(self, namespace: Path, busy: Sequence[BusyServer]) -> dict[BusyServer, set[int]]:
        if not busy or (known := self._host.tasks_on_networks()) is None:
            return {}
        ended = [server for server in busy if has_ended(server, known)]
        connections = self._host.connections(namespace) if ended else ()
        return {server: ports for server in ended if (ports := hung_ports(server, connections))}

    def _find_or_start(self, program: str, folder: Path, options: ProxyOptions) -> bool:
        """Reuse the running HAProxy if it has the right configuration and ports, and otherwise start a new one. Return True if
        it was just started or discovered.
        """
        runtime = self._runtime or HaproxyRuntime(folder, has_lua=options.has_lua)
        is_known = self._runtime is not None
        for child in [child for child in self._children if child.poll() is not None]:
            self._children.remove(child)
            if child.returncode:
                log.warning("the ingress proxy exited unexpectedly: code=%s", child.returncode)
        (folder / CHROOT).mkdir(exist_ok=True)
        self._verifier = self._verifier or PasswordVerifier(folder / CHROOT)
        try:
            info = runtime.info()
        except TimeoutError:
            raise StackdError("entry.proxy.start", "haproxy is running but does not respond") from None
        except OSError:
            info = {}
        if self._requests is not None and "Pid" in info:
            self._requests.count_dropped(info["Pid"], int(info.get("DroppedLogs", 0)))
        is_attached = "Pid" in info and _is_in_namespace(info["Pid"], folder / NAMESPACE)
        if not is_attached or info.get("description") != config_description(options):
            self._start(program, folder, options, replaced=int(info["Pid"]) if is_attached else 0)
            is_known, self._update_failure = False, ""
        elif self._replace_if_outdated(program, folder, options, int(info["Pid"])):
            is_known, self._update_failure = False, ""
        runtime.read(chains=not is_known)
        self._runtime = runtime
        return not is_known

    def _replace_if_outdated(self, program: str, folder: Path, options: ProxyOptions, pid: int) -> bool:
        """Replace an HAProxy whose program or libraries were updated, and return True if that was done. If the new one doesn't
        start, as in the middle of an update, the old one stays and keeps getting changes.
        """
        if time.monotonic() < self._update_at or not (path := find_replaced_code(pid)):
            return False
        try:
            self._start(program, folder, options, replaced=pid)
        except (OSError, StackdError) as error:
            self._update_at = time.monotonic() + UPDATE_RETRY_SECONDS
            self._update_failure = f"the proxy still serves its routes with the outdated {path}: {_cause(error)}"
            return False
        log.info("replaced the ingress proxy after an update: file=%s", path)
        return True

    def _start(self, program: str, folder: Path, options: ProxyOptions, replaced: int) -> None:
        """Start HAProxy with the desired routes, and then retire the process `replaced`, unless that is 0. Raises StackdError
        if a port is in use or HAProxy fails to start.
        """
        with ExitStack() as stack:
            inherited = [stack.enter_context(one) for one in listeners_of(replaced, folder)] if replaced else []
            if not inherited:
                self._terminate(folder)
            listeners: list[socket.socket] = []
            for port in options.ports:
                kept = [one for one in inherited if one.getsockname()[1] == port]
                listeners += kept or map(stack.enter_context, listen(port, self._host.port_owner))
            inside = partial(self._host.inside, folder / NAMESPACE)

            def start(certificates: dict[str, bytes]) -> subprocess.Popen[bytes]:
                tables = plan_tables(self.desired, {}, {}, certificates, has_lua=options.has_lua)
                return start_proxy(program, options, folder, listeners, tables, certificates, self._access_log, inside)

            try:
                self._children.append(start(certificates_in(self.desired)))
            except StackdError:  # one bad certificate must not stop all routes; they are loaded singly afterwards
                self._children.append(start({}))
        self.traffic.restart()
        if inherited:
            with suppress(ProcessLookupError):
                os.kill(replaced, signal.SIGUSR1)

    def _stop(self) -> None:
        """Stop HAProxy and detach its namespace from all networks."""
        self._host.serve_sockets(NO_INGRESS)
        folder = self._folder
        if folder is None:
            if (namespace := self._host.connect(())) is None:
                return
            folder = namespace.parent
        self._terminate(folder)
        self._close_verifier()
        if self._requests is not None:
            self._requests.detach()
        self._host.connect(())
        self._host.remove(folder)
        self._runtime, self._connected, self._folder = None, None, None

    def _terminate(self, folder: Path) -> None:
        stop_proxy(folder)
        self._children = [child for child in self._children if child.poll() is None]

    def _close_verifier(self) -> None:
        if self._verifier is not None:
            self._verifier.close()
            self._verifier = None


def _cause(error: OSError | StackdError) -> str:
    return error.message if isinstance(error, StackdError) else error.strerror or str(error)


def _is_in_namespace(pid: str, namespace: Path) -> bool:
    """Return True if a process is in the network namespace mounted at this path. This detects a namespace that was recreated
    after the process started.
    """
    try:
        return Path("/proc", pid, "ns", "net").stat().st_ino == namespace.stat().st_ino
    except OSError:
        return True  # the process has exited, which is detected elsewhere
