"""Stops the ingress proxies that daemons have left running. The Debian package runs this before it is removed."""

from __future__ import annotations

import socket
import sys
from pathlib import Path

from stackd.agent.executor.network.proxy_namespace import proxies, remove_proxy_dir
from stackd.api.transport.paths import socket_path
from stackd.ingress.haproxy_process import stop_proxy


def stop_unattended_proxies() -> None:
    """Stop each proxy without a daemon. A daemon that still runs isn't the package's service, and would start it again."""
    for folder, owner in proxies():
        if _has_daemon(owner.parent):
            print(f"stackd: a daemon still runs for {owner.parent}, so its proxy keeps running.", file=sys.stderr)
        else:
            stop_proxy(folder)
            remove_proxy_dir(folder)


def _has_daemon(data_dir: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(5)
        try:
            connection.connect(str(socket_path(data_dir)))
        except OSError:
            return False
    return True


if __name__ == "__main__":
    stop_unattended_proxies()
