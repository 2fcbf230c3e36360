"""The part of `stackd node reboot` that runs on a server, through ssh."""

from __future__ import annotations

import re
import shlex
import time
from contextlib import suppress
from importlib.resources import files
from pathlib import Path

import click

from stackd.base.control_characters import escape_line
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.commands.cluster.node_reboot.checks import HostFacts
from stackd.cli.commands.cluster.node_reboot.plan import refusal
from stackd.cli.core.errors import RolloutTimedOut
from stackd.cli.servers.server import Purpose, Server
from stackd.cli.servers.ssh import error_text

PURPOSE = Purpose(command="stackd node reboot", code="node.reboot.server", parameter="USER@HOST", by_hand="`reboot`")
LOG = "/var/log/stackd-reboot.log"

_BOOT_ID = "/proc/sys/kernel/random/boot_id"
_FACTS_SCRIPT = rf"""
kernel=$(ls /boot 2>/dev/null | sed -n 's/^vmlinuz-\([0-9]\)/\1/p' | sort -V | tail -n 1)
grep -qs '^kernel/[^:]*/drbd\.ko' "/lib/modules/$kernel/modules.dep" "/lib/modules/$kernel/modules.builtin" && kernel=
echo "stackd:facts=$(cat {_BOOT_ID}) $(date +%s) $kernel"
"""
"""It looks at the kernels itself, because the node's last report may be from before the user's command."""

_FACTS = re.compile(r"stackd:facts=(\S+) (\d+) (\S*)")
_END = "stackd:end="
_SIGNALLED = 128


class Host:
    """A server that runs a node. `before` has its facts from the start of the command."""

    def __init__(self, server: Server) -> None:
        """Examine a server. Raises StackdError if it can't be rebooted from here."""
        self.server = server
        self.before = self.read_facts()
        if self.before.boot_id == _own_boot_id():
            hint = "run it on another computer; a plain `reboot` there also stops the tasks cleanly, and starts them again"
            raise refusal(server.destination, "this command runs there, and would end with it", hint)
        server.check_root()
        node = server.local_node()
        if node is None:
            hint = "read `journalctl -u stackd` there; if the server is still booting, repeat this command"
            raise refusal(server.destination, "its daemon doesn't answer in /var/lib/stackd", hint)
        self.node_id: str = node["node_id"]
        self.was_locked: bool = node["state"] == "locked"

    def read_facts(self) -> HostFacts:
        """Read the server's present facts. Raises Unavailable if it can't be reached."""
        done = self.server.ssh.run("sh", "-s", stdin=_FACTS_SCRIPT)
        found = _FACTS.search(done.stdout)
        if found is None:  # as while a booting system admits only root
            message = f"cannot examine {self.server.destination}: {error_text(done)}"
            raise Unavailable(PURPOSE.code, message, hint=f"check that `ssh {self.server.destination} sh -c true` works")
        return HostFacts(boot_id=found[1], clock_offset_seconds=int(found[2]) - time.time(), kernel_without_drbd=found[3])

    def run_command(self, command: str, timeout: Duration) -> None:
        """Run the user's command as root, and show its output. Raises StackdError unless it succeeds in time."""
        server = self.server
        variables = {"command": command, "log": LOG, "seconds": str(-(-timeout // SECOND))}
        script = "".join(f"{name}={shlex.quote(value)}\n" for name, value in variables.items())
        script += files("stackd.cli.servers").joinpath("before_reboot.sh").read_text()
        end = ""

        def show(line: str) -> bool:
            nonlocal end
            text, marker, code = line.partition(_END)
            end = code or end
            if text or not marker:
                click.echo(f"    {escape_line(text)}", err=True)
            return True

        server.ssh.follow(*server.as_root, "sh", "-s", stdin=script.encode(errors="surrogateescape"), on_line=show)
        if end == "running":
            message = f"timed out; the command still runs on {server.destination}, and writes to {LOG} there"
            raise RolloutTimedOut("cli.wait.timeout", message)
        if end != "0":
            result = f"exited with {escape_line(end)}" if end else "couldn't be started"
            raise StackdError("node.reboot.command", f"the command {result} on {server.destination}; see {LOG} there")

    def reboot(self) -> None:
        """Tell the server to reboot, and don't wait. Raises StackdError if it refuses."""
        server = self.server
        with suppress(Unavailable):  # the shutdown may end the connection first
            done = server.ssh.run(*server.as_root, "reboot")
            if 0 < done.returncode < _SIGNALLED:
                raise StackdError(PURPOSE.code, f"`reboot` failed on {server.destination}: {error_text(done)}")
        server.ssh.disconnect()

    def is_locked(self) -> bool:
        """Return True if the daemon waits for the unlock key. One that is starting, or finds no leader, doesn't."""
        try:
            node = self.server.local_node()
        except StackdError:
            return False
        return node is not None and node["state"] == "locked"


def _own_boot_id() -> str:
    try:
        return Path(_BOOT_ID).read_text().strip()
    except OSError:  # this computer doesn't run Linux
        return ""
