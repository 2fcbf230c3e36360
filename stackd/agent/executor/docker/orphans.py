"""Containers of stackd on this engine that nobody looks after, as far as can be told: those of a data directory that was lost
or restored elsewhere. They run on beside their replacements, on their ports and volumes.

Another stackd may use the same engine, so they are named, with the command that removes them, and never touched.
"""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path

from stackd.agent.executor.docker.engine.container_config import DATA_LABEL

_USUAL_ENGINE = ("unix:///var/run/docker.sock", "unix:///run/docker.sock")


def in_words(containers: Iterable[Mapping[str, str]], own_id: str, base_url: str) -> str:
    """What to say of these running containers, given by their labels; "" if somebody looks after each of them."""
    counts = Counter(labels.get(DATA_LABEL, "") for labels in containers)
    del counts[own_id], counts[""]
    if not counts:
        return ""
    living = _living()
    left = [(data_id, number) for data_id, number in sorted(counts.items()) if data_id not in living]
    if not left:
        return ""
    data_id, number = left[0]
    docker = "docker" if base_url in _USUAL_ENGINE else f"docker -H {base_url}"
    what = "1 container" if number == 1 else f"{number} containers"
    return (
        f"{what} of an earlier life of this node, or of a stackd that can't be seen from here, still on its Docker engine; "
        f"`{docker} rm -f $({docker} ps -q --filter label={DATA_LABEL}={data_id})` removes them"
    )


def _living() -> set[str]:
    """The ids of the data directories that daemons on this host hold at the moment: each has its lock open."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended meanwhile, or is another user's
            if b"stackd" in (process / "cmdline").read_bytes():
                found |= {data_id for file in (process / "fd").iterdir() if (data_id := _id_beside(process, file))}
    return found


def _id_beside(process: Path, file: Path) -> str:
    """The id of the data directory whose lock this open file is, "" if it is none."""
    with contextlib.suppress(OSError):
        place = Path(os.readlink(file))
        if place.name == "lock":
            return (process / "root" / place.parent.relative_to("/") / "docker/id").read_text().strip()
    return ""
