"""Starting, replacing and stopping the HAProxy process.

A new process starts with all routes, tasks and certificates in place. When it replaces another, as after an update of stackd,
HAProxy or a library, it takes over the listening sockets, and the old one finishes its requests.
"""

from __future__ import annotations

import errno
import logging
import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from stackd.base.errors import StackdError
from stackd.ingress import haproxy_config as config
from stackd.ingress.access_log import open_access_log, rotate_access_log
from stackd.ingress.haproxy_runtime import HaproxyRuntime, certificate_file
from stackd.ingress.haproxy_tables import Tables
from stackd.ingress.ignored_calls import with_ignored_calls
from stackd.ingress.requests.pipe import open_pipe
from stackd.util import syscalls

log = logging.getLogger(__name__)

START_TIMEOUT_SECONDS = 60.0
STOP_TIMEOUT_SECONDS = 5.0

BACKLOG = 4096

OLDEST_VERSION = 2, 6

MAX_LOG_BYTES = 1024 * 1024
"""Size at which HAProxy's own messages are rotated. They are kept in memory, and each abandoned wait adds one."""

_PATH = ":/usr/local/sbin:/usr/sbin:/sbin"
_NO_IPV6 = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
_CONFIG, _LOG = "haproxy.cfg", "log"


def find_haproxy() -> str | None:
    """Return the path of the haproxy executable, or None if it isn't installed."""
    return shutil.which("haproxy", path=os.environ.get("PATH", "") + _PATH)


def haproxy_version(program: str) -> tuple[int, ...]:
    """Return an HAProxy's version, such as (2, 6, 12), or () if it reports none."""
    found = re.search(rb"version (\d+(?:\.\d+)+)", _build_report(program))
    return tuple(map(int, found[1].split(b"."))) if found else ()


def supports_lua(program: str) -> bool:
    """Return True if this HAProxy was built with Lua."""
    return b"+LUA" in _build_report(program)


def _build_report(program: str) -> bytes:
    return subprocess.run([program, "-vv"], capture_output=True, check=False).stdout


def listen(port: int, port_owner: Callable[[int], str]) -> list[socket.socket]:
    """Listen on a port with an IPv4 socket and, if the host has IPv6, an IPv6 socket. Raises StackdError."""
    found: list[socket.socket] = []
    for family, address in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
        try:
            found.append(_listener(family, address, port))
        except OSError as error:
            if found and error.errno in _NO_IPV6:
                continue
            for one in found:
                one.close()
            by_owner = f" by {owner}" if (owner := port_owner(port)) else ""
            reason = (
                f"is already in use{by_owner}" if error.errno == errno.EADDRINUSE else f"cannot be bound ({error.strerror})"
            )
            raise StackdError("entry.port.taken", f"port {port} {reason}") from error
    return found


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


def listeners_of(pid: int, folder: Path) -> list[socket.socket]:
    """Return copies of the listening sockets of the HAProxy that runs from `folder`, or [] if the kernel can't provide them
    (before Linux 5.6).
    """
    with ExitStack() as stack:
        try:
            process = syscalls.pidfd_open(pid)
            stack.callback(os.close, process)
            numbers = config.listener_descriptors((folder / _CONFIG).read_text())
            return [socket.socket(fileno=syscalls.pidfd_getfd(process, number)) for number in numbers]
        except OSError as error:
            log.warning("cannot take over the sockets of the ingress proxy, so it is restarted: error=%s", error)
            return []


def start_proxy(
    program: str,
    options: config.ProxyOptions,
    folder: Path,
    listeners: list[socket.socket],
    tables: Tables,
    certificates: Mapping[str, bytes],
    access_log: Path,
    inside: Callable[[Callable[[], Any]], Any],
) -> subprocess.Popen[bytes]:
    """Start HAProxy with these tables and certificates, and wait until it serves. Raises StackdError.

    `inside` calls a function in the proxy's network namespace. `folder` is on a tmpfs, and the files with keys and password
    hashes are removed as soon as HAProxy has read them.
    """
    plain, secure = ([one.fileno() for one in listeners if one.getsockname()[1] == port] for port in options.ports)
    (folder / config.CHROOT).mkdir(mode=0o755, exist_ok=True)
    (folder / config.CHROOT).chmod(0o755)
    for name, text in config.SCRIPTS.items():
        (folder / name).write_text(text)
    with ExitStack() as stack:
        for path, content in _initial_files(folder, tables, certificates):
            stack.callback(path.unlink, missing_ok=True)
            path.touch(0o600)
            path.write_bytes(content)
        requests, output = stack.enter_context(open_access_log(access_log)), stack.enter_context((folder / _LOG).open("ab"))
        output.truncate(0)
        pipe = stack.enter_context(open_pipe(folder))
        descriptors = config.Descriptors(plain, secure, requests.fileno(), pipe.fileno())
        path = folder / f"{_CONFIG}.new"
        instance = os.urandom(4).hex()
        path.write_text(
            config.render_config(str(folder), options, descriptors, tables.servers, instance, haproxy_version(program))
        )

        def spawn() -> subprocess.Popen[bytes]:
            return subprocess.Popen(
                [program, "-db", "-f", str(path)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=(*plain, *secure, requests.fileno(), pipe.fileno()),
                start_new_session=True,
                cwd="/",
            )

        child: subprocess.Popen[bytes] = inside(lambda: with_ignored_calls(spawn, descriptors.access_log))
        _await_start(child, folder)
        path.replace(folder / _CONFIG)
    return child


def _initial_files(folder: Path, tables: Tables, certificates: Mapping[str, bytes]) -> Iterator[tuple[Path, bytes]]:
    for name, entries in tables.maps.items():
        yield folder / name, "".join(f"{key} {value}\n" for key, value in entries.items()).encode()
    paths = {folder / certificate_file(host): pem for host, pem in certificates.items()}
    yield from paths.items()
    yield folder / config.CERTIFICATES, "".join(f"{path}\n" for path in paths).encode()
    yield folder / config.CHALLENGE_CERTIFICATES, b""


def _await_start(child: subprocess.Popen[bytes], folder: Path) -> None:
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while child.poll() is None:
        with suppress(OSError):
            if HaproxyRuntime(folder).info().get("Pid") == str(child.pid):
                return
        if time.monotonic() > deadline:
            child.kill()  # it would keep the ports from the next attempt
            child.wait()
            raise StackdError("entry.proxy.start", f"haproxy did not start within {START_TIMEOUT_SECONDS:.0f} s")
        time.sleep(0.01)
    alerts = [line for line in (folder / _LOG).read_text(errors="replace").splitlines() if "[ALERT]" in line]
    alerts = [line for line in alerts if "FD limit" not in line]  # HAProxy goes on after that one
    reason = alerts[0].partition(" : ")[2] if alerts else f"it exited with code {child.returncode}"
    raise StackdError("entry.proxy.start", f"failed to start haproxy: {reason}")


def rotate_logs(folder: Path, access_log: Path) -> None:
    rotate_access_log(access_log)
    rotate_access_log(folder / _LOG, MAX_LOG_BYTES)


def stop_proxy(folder: Path) -> None:
    """Stop every HAProxy that runs from `folder`, including one that is starting or has been replaced: SIGTERM first, SIGKILL
    after a timeout.
    """
    for number in (signal.SIGTERM, signal.SIGKILL):
        signalled = _processes(folder)
        for pid in signalled:
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        deadline = time.monotonic() + STOP_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            if not _processes(folder) and all(map(_has_exited, signalled)):
                break
            time.sleep(0.01)


def _has_exited(pid: int) -> bool:
    """Return True once all threads of a process have ended. It loses its command line before it closes its sockets."""
    try:
        threads = os.listdir(f"/proc/{pid}/task")
        state = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0]
    except OSError:
        return True
    return state == b"Z" and len(threads) == 1


def _processes(folder: Path) -> list[int]:
    """Return the IDs of the processes that were started with a configuration file in `folder`."""
    marker, found = os.fsencode(f"\0-db\0-f\0{folder / _CONFIG}"), []
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError):
            found += [int(name)] if marker in Path("/proc", name, "cmdline").read_bytes() else []
    return found
