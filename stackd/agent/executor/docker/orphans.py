"""Detects orphaned stackd containers, whose data directory was lost or restored elsewhere.

Orphans keep running next to their replacements, and use the same ports and volumes. Another stackd may share the Docker Engine,
so they are never removed automatically: the node reports them with the command that removes them.
"""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

from stackd.agent.executor.docker.engine.container_config import DATA_LABEL

_DEFAULT_DOCKER_HOSTS = ("unix:///var/run/docker.sock", "unix:///run/docker.sock")


def describe_orphans(containers: Iterable[Mapping[str, str]], own_id: str, base_url: str) -> str:
    """Return a warning about the running containers (given by their labels) that belong to no stackd daemon running on this
    host, or "" if there are none.
    """
    counts = Counter(labels.get(DATA_LABEL, "") for labels in containers)
    del counts[own_id], counts[""]
    if not counts:
        return ""
    active = _active_data_ids()
    orphans = [(data_id, number) for data_id, number in sorted(counts.items()) if data_id not in active]
    if not orphans:
        return ""
    data_id, number = orphans[0]
    docker = "docker" if base_url in _DEFAULT_DOCKER_HOSTS else f"docker -H {base_url}"
    what = "1 container" if number == 1 else f"{number} containers"
    return (
        f"found {what} from an earlier installation or another stackd on this node; to remove orphans, run `{docker} rm "
        f"-f $({docker} ps -q --filter label={DATA_LABEL}={data_id})`"
    )


def _active_data_ids() -> set[str]:
    """Return the IDs with which the stackd daemons running on this host label their containers. Each daemon is found by the
    lock file that it keeps open.
    """
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process has exited, or belongs to another user
            if b"stackd" in (process / "cmdline").read_bytes():
                found |= {data_id for file in (process / "fd").iterdir() if (data_id := _data_id_of_lock(process, file))}
    return found


def _data_id_of_lock(process: Path, file: Path) -> str:
    """Return a stackd daemon's container label ID if the /proc file descriptor `file` is the lock on its data directory, else
    "".
    """
    with contextlib.suppress(OSError):
        path = Path(os.readlink(file))
        if path.name == "lock":
            return (process / "root" / path.parent.relative_to("/") / "docker/id").read_text().strip()
    return ""
