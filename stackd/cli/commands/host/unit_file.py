"""The unit that runs the daemon under systemd, and the file with the daemon's options. Text only: `commands.serviceunit` puts
both in their places.

`packaging/stackd.service` is the same text, for whoever sets it up by hand; a test keeps the two equal.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from pathlib import Path

UNIT = "stackd.service"

ON_THE_PATH = ("/usr/bin/env", "stackd")
"""For a unit that doesn't know where the program is."""

_TEXT = """\
# A node of a stackd cluster. `stackd service-unit install` writes this file for the stackd that it is typed with. By hand: copy
# it to /etc/systemd/system/stackd.service, then `systemctl enable --now stackd`. What you want to have otherwise belongs in
# `systemctl edit stackd`, where it outlives upgrades.

[Unit]
Description=stackd: runs what a git repository says on a cluster of container hosts
{order}
[Service]
Type=exec
# More options of `stackd daemon` go there, such as STACKD_OPTIONS="--metrics-addr 10.0.0.1:9323"
EnvironmentFile=-{options_file}
ExecStart={program} daemon{data_dir} --log-level info $STACKD_OPTIONS
{state}
# Tasks outlive the daemon: only the daemon itself is ended, and what runs is taken up again at the next start.
KillMode=process
KillSignal=SIGTERM
TimeoutStopSec=30

# A daemon that has ended for any reason comes back; one that can't start tries for as long as it takes.
Restart=always
RestartSec=2

# Control groups of tasks are for the daemon to make. Those without limits stay in the unit's own, which has none either.
# They are made beside the daemon's own. Before systemd 254, which warns of a line that it doesn't know, they are elsewhere.
Delegate=yes
DelegateSubgroup=daemon
TasksMax=infinity

# Each agent takes a connection at the leader.
LimitNOFILE=65536

# The keys of the cluster are in the daemon's memory, and must not get into a core file.
LimitCORE=0

[Install]
WantedBy={target}
"""

_SYSTEM = {
    "order": """\
Wants=network-online.target
# Docker's engine, where there is one: it starts first and is not waited for when it doesn't. A manager that starts alone goes
# by the host's clock.
After=network-online.target docker.service time-sync.target
""",
    "options_file": "/etc/default/stackd",
    "data_dir": " --data-dir /var/lib/stackd",
    "state": "StateDirectory=stackd\nStateDirectoryMode=0700\n",
    "target": "multi-user.target",
}
_USER = {"order": "", "options_file": "%E/stackd/daemon.env", "data_dir": "", "state": "", "target": "default.target"}

_ASSIGNMENT = re.compile(r"""^STACKD_OPTIONS=((?:"(?:[^"\\]|\\.)*"|'[^']*'|\\.|[^"'\\\n])*)\n?""", re.MULTILINE | re.DOTALL)
"""Quotes and backslashes may carry the value on to the next line."""


def unit_text(program: Sequence[str], *, user: bool = False) -> str:
    """The unit that runs `program daemon`: for the host, or for one user's own service manager."""
    return _TEXT.format(program=" ".join(map(_word, program)), **(_USER if user else _SYSTEM))


def with_options(text: str, options: Sequence[str]) -> str:
    """The text of an environment file in which the daemon gets these options and no others; what else it says stays."""
    kept = _ASSIGNMENT.sub("", text)
    separator = "\n" if kept and not kept.endswith("\n") else ""
    return f"{kept}{separator}STACKD_OPTIONS={_quoted(' '.join(map(_plain_or_quoted, options)))}\n"


def options_in(text: str) -> tuple[str, ...]:
    """The options of the daemon that an environment file names. Raises ValueError for a quote that doesn't end."""
    values = _ASSIGNMENT.findall(text)
    return tuple(shlex.split(" ".join(shlex.split(values[-1])))) if values else ()


def program(script: str, interpreter: str) -> tuple[str, ...]:
    """How to call the stackd that runs from anywhere: by its script, or by the interpreter where there is none."""
    if Path(script).name == "stackd":
        return (str(Path(script).absolute()),)
    return (interpreter, "-P", "-m", "stackd.cli")


def _word(text: str) -> str:
    """A word of ExecStart, in which systemd replaces %x."""
    return _plain_or_quoted(text).replace("%", "%%")


def _plain_or_quoted(text: str) -> str:
    return text if re.fullmatch(r"[^\s\"'\\]+", text) else _quoted(text)


def _quoted(text: str) -> str:
    return '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'
