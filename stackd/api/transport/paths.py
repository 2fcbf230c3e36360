"""Default paths of a node's data directory and its daemon's sockets."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from pathlib import Path

SYSTEM_DATA_DIR = Path("/var/lib/stackd")
SOCKET_NAME = "stackd.sock"
DOCKER_SOCKET_NAME = "docker.sock"
TASK_SOCKET_NAME = "task-api/docker.sock"


def default_data_dir(environment: Mapping[str, str] | None = None) -> Path:
    """Return `$STACKD_DATA_DIR` if it is set, else /var/lib/stackd for root and `$XDG_DATA_HOME/stackd` (~/.local/share/stackd)
    for other users.
    """
    env = os.environ if environment is None else environment
    if chosen := env.get("STACKD_DATA_DIR"):
        return Path(chosen)
    if sys.platform != "win32" and os.geteuid() == 0:
        return SYSTEM_DATA_DIR
    base = env.get("XDG_DATA_HOME") or os.path.join(env.get("HOME") or os.path.expanduser("~"), ".local", "share")
    return Path(base) / "stackd"


def socket_path(data_dir: Path) -> Path:
    """Return the path of the local API socket in `data_dir`."""
    return data_dir / SOCKET_NAME


def docker_socket_path(data_dir: Path) -> Path:
    """Return the path of the Docker-compatible API socket in `data_dir`."""
    return data_dir / DOCKER_SOCKET_NAME


def task_socket_path(data_dir: Path) -> Path:
    """Return the path of the Docker-compatible API socket that tasks mount."""
    return data_dir / TASK_SOCKET_NAME
