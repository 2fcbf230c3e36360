"""Generates the daemon's systemd units and environment file. The `service_unit` module installs them.

`packaging/` has the same units, for the Debian package; a test keeps them equal.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from pathlib import Path

UNIT = "stackd.service"
SHUTDOWN_UNIT = "stackd-shutdown.service"

PROGRAM_ON_PATH = ("/usr/bin/env", "stackd")
"""Command that finds stackd on $PATH, for a unit that doesn't know where it is installed."""

PACKAGED_PROGRAM = "/usr/bin/stackd"
PACKAGED_UNIT = Path("/usr/lib/systemd/system", UNIT)
"""Paths of the Debian package's command and daemon unit."""

_UNIT_TEMPLATE = """\
# systemd unit for a stackd node. The Debian package has it, and `stackd service-unit install` writes it for other
# installations. Put local changes in `systemctl edit stackd`, so that they survive upgrades.

[Unit]
Description=stackd container orchestrator
Wants={wants}{shutdown_unit}
{order}
[Service]
Type=exec
Environment=STACKD_OPTIONS=
# Set `stackd daemon` options in this file, for example STACKD_OPTIONS="--metrics-addr 10.0.0.1:9323"
EnvironmentFile=-{options_file}
ExecStart={program} daemon{data_dir} --log-level info $STACKD_OPTIONS
{state}
# Stop only the daemon. Tasks keep running, and the daemon adopts them at its next start. systemd logs them
# as left-over processes, which is harmless.
KillMode=process
KillSignal=SIGTERM
TimeoutStopSec=30

# Restart the daemon after any exit, and keep retrying if it fails to start.
Restart=always
RestartSec=2

# Restart a daemon whose event loop hangs. A manager with autolock turns this off, because it would stay locked.
WatchdogSec=120
WatchdogSignal=SIGKILL

# The daemon gives each task a cgroup, and limits their processes so that it keeps room to fork.
# Task cgroups are siblings of the daemon's. systemd before 254 warns about DelegateSubgroup, and they are created elsewhere.
Delegate=yes
DelegateSubgroup=daemon
TasksMax=infinity

# The daemon lowers its own out-of-memory score. A task that the kernel kills must not stop the unit.
OOMPolicy=continue

# The leader holds one connection per agent.
LimitNOFILE=65536

# Disable core dumps, because the daemon's memory holds the cluster's keys.
LimitCORE=0

[Install]
WantedBy={target}
"""

_SHUTDOWN_UNIT_TEMPLATE = """\
# Stops stackd's tasks when the host shuts down. stackd.service starts this unit but never stops it, so a restart of the
# daemon leaves tasks running.

[Unit]
Description=stackd tasks (stopped at shutdown)
# Units stop in reverse order, so everything listed here is still up while the tasks stop.
After={unit}{needed_by_tasks}

[Service]
Type=oneshot
RemainAfterExit=yes
Environment=STACKD_OPTIONS=
EnvironmentFile=-{options_file}
ExecStop={program} service-unit stop-tasks --only-at-shutdown{scope}{data_dir} $STACKD_OPTIONS

# The command sets its own limit, from the tasks' stop_grace_period.
TimeoutStopSec=infinity

# If the daemon isn't running, the command loads the cluster's keys itself.
LimitCORE=0
"""

_SYSTEM = {
    "wants": "network-online.target ",
    "needed_by_tasks": " docker.service containerd.service network-online.target nss-lookup.target remote-fs.target",
    "scope": "",
    "order": """\
# Start after Docker Engine if it is installed, but don't require it. Wait for time sync, because a manager that starts alone
# relies on the host's clock.
After=network-online.target docker.service remote-fs.target time-sync.target
""",
    "options_file": "/etc/default/stackd",
    "data_dir": " --data-dir /var/lib/stackd",
    "state": "StateDirectory=stackd\nStateDirectoryMode=0700\n",
    "target": "multi-user.target",
}
_USER = {
    "wants": "",
    "needed_by_tasks": "",
    "scope": " --user",
    "order": "",
    "options_file": "%E/stackd/daemon.env",
    "data_dir": "",
    "state": "",
    "target": "default.target",
}

_ASSIGNMENT = re.compile(r"""^STACKD_OPTIONS=((?:"(?:[^"\\]|\\.)*"|'[^']*'|\\.|[^"'\\\n])*)\n?""", re.MULTILINE | re.DOTALL)
"""Matches the assignment of STACKD_OPTIONS (the daemon's command-line options) in a systemd environment file. Quotes and
backslashes can continue the value on the next line.
"""


def unit_text(program: Sequence[str], *, user: bool = False) -> str:
    """Return the text of a system or user unit that runs `program daemon`."""
    return _fill(_UNIT_TEMPLATE, program, user)


def shutdown_unit_text(program: Sequence[str], *, user: bool = False) -> str:
    """Return the text of the system or user unit that stops the tasks at shutdown."""
    return _fill(_SHUTDOWN_UNIT_TEMPLATE, program, user)


def _fill(template: str, program: Sequence[str], user: bool) -> str:
    command = " ".join(map(_quote_exec_argument, program))
    return template.format(program=command, unit=UNIT, shutdown_unit=SHUTDOWN_UNIT, **(_USER if user else _SYSTEM))


def with_options(text: str, options: Sequence[str]) -> str:
    """Return the environment file `text` with STACKD_OPTIONS set to `options`. Other lines are kept."""
    kept = _ASSIGNMENT.sub("", text)
    separator = "\n" if kept and not kept.endswith("\n") else ""
    return f"{kept}{separator}STACKD_OPTIONS={_quoted(' '.join(map(_plain_or_quoted, options)))}\n"


def options_in(text: str) -> tuple[str, ...]:
    """Parse the daemon options from an environment file. Raises ValueError for an unterminated quote."""
    values = _ASSIGNMENT.findall(text)
    return tuple(shlex.split(" ".join(shlex.split(values[-1])))) if values else ()


def program(script: str, interpreter: str) -> tuple[str, ...]:
    """Return the command that starts this stackd installation, for use in a systemd unit: the absolute path of the `stackd`
    script, or else the Python interpreter with `-m stackd.cli`.
    """
    if Path(script).name == "stackd":
        return (str(Path(script).absolute()),)
    return (interpreter, "-P", "-m", "stackd.cli")


def _quote_exec_argument(text: str) -> str:
    """Quote an ExecStart argument, escaping % so that systemd doesn't expand it as a specifier."""
    return _plain_or_quoted(text).replace("%", "%%")


def _plain_or_quoted(text: str) -> str:
    return text if re.fullmatch(r"[^\s\"'\\]+", text) else _quoted(text)


def _quoted(text: str) -> str:
    return '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'
