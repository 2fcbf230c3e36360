"""Gives the checker of the health path its orders, and keeps it running. A running checker holds the lock on its log."""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import sys
import threading
from pathlib import Path

from stackd import __version__
from stackd.agent.entry_health.checker import ORDERS_FILE, Orders
from stackd.ingress.desired_state import HealthPlan
from stackd.ingress.haproxy_config import SOCKET
from stackd.ingress.reconciler import NAMESPACE
from stackd.util.files import write_atomic

_SCRIPT = str(Path(__file__).with_name("__main__.py"))
_LOG = "health.log"


def direct_checker(folder: Path, plan: HealthPlan | None, exclusion: Path | None = None) -> None:
    """Make the checker of the proxy in `folder` follow `plan`, or exit if that is None. Raises OSError."""
    path = folder / ORDERS_FILE
    if plan is None:
        path.unlink(missing_ok=True)
        return
    orders = Orders(__version__, NAMESPACE, SOCKET, plan.endpoints, plan.hosts, plan.active_proxies)
    if exclusion is not None:
        orders = orders._replace(exclusion=str(exclusion.absolute()))
    content = json.dumps(orders._asdict()).encode()
    if not path.exists() or path.read_bytes() != content:
        write_atomic(path, content, mode=0o600, durable=False)
    _start_unless_running(folder)


def _start_unless_running(folder: Path) -> None:
    """Start a checker if there is none. Raises OSError, also to report that the last one has crashed."""
    with (folder / _LOG).open("ab") as output:
        try:
            fcntl.flock(output, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        traceback = (folder / _LOG).read_text(errors="replace").splitlines()
        output.truncate(0)
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", _SCRIPT, str(folder)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd=folder,
            env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
            start_new_session=True,
        )
    threading.Thread(target=process.wait, name="health checker", daemon=True).start()  # reap the child process
    if traceback:
        raise OSError(f"its checker has crashed: {traceback[-1]}")
