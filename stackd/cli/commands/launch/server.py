"""The host of `--server`, on which stackd's own setup commands run through the user's `ssh`."""

from __future__ import annotations

import getpass
import json
import re
import shlex
import socket
import subprocess

import click
from msgspec.structs import replace

from stackd.api.transport.contexts import Context, parse_context
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.cli.wait.poll import poll_until

STOPPED = "stopped"
MANAGER = "manager"

_SSH_FAILED = 255
_START_SECONDS = 60


class Server:
    """A host that `ssh DESTINATION` reaches, as root or as a user who may use sudo without a password."""

    def __init__(self, destination: str) -> None:
        if destination.startswith("-"):
            raise click.BadParameter("write USER@HOST", param_hint="--server")
        self.destination = destination
        settings = dict(line.partition(" ")[::2] for line in self._ssh("-G", "--", destination).stdout.splitlines())
        self.address = settings.get("hostname") or destination.rpartition("@")[2]
        self._prefix = [] if settings.get("user") == "root" else ["sudo", "-n"]

    def node_state(self) -> tuple[str, str]:
        """Return the state of the host's node, or STOPPED, and the ID of its cluster. Raises StackdError."""
        done = self._try("stackd", "cluster", "info", "-o", "json")
        if "api.no_daemon" in done.stderr:
            return STOPPED, ""
        node = json.loads(_json_in(self._checked(done, "stackd")))["node"]
        if node["state"] not in ("idle", "alone", MANAGER):
            message = f"cannot launch on {self.destination}: its node's state is {node['state']}"
            raise Refused("launch.server", message, hint="name a running manager with --server")
        return node["state"], node["cluster"]

    def start_daemon(self) -> None:
        self.run("stackd", "service-unit", "install")
        if not poll_until(lambda: self.node_state()[0] != STOPPED, _START_SECONDS, 1):
            message = f"the daemon on {self.destination} didn't start"
            raise Unavailable("launch.server", message, hint="run `journalctl -u stackd` there")

    def create_cluster(self) -> None:
        if self.node_state()[0] != MANAGER:  # a daemon that was only stopped already has one
            self.run("stackd", "cluster", "init")

    def add_admin(self) -> Context:
        """Create credentials for this laptop. They first try the address of `ssh`, since the advertised one may be private."""
        printed = self.run("stackd", "user", "add", admin_name(), "--role", "admin")
        context = parse_context(_json_in(printed).encode(), self.destination)
        host = f"[{self.address}]" if ":" in self.address else self.address
        own = f"{host}:{context.managers[0].rpartition(':')[2]}"
        return replace(context, managers=tuple(dict.fromkeys((own, *context.managers))))

    def run(self, *command: str) -> str:
        """Run a command as root, and return its output. Raises StackdError `launch.server`."""
        return self._checked(self._try(*command), shlex.join(command[:3]))

    def _checked(self, done: subprocess.CompletedProcess[str], what: str) -> str:
        if done.returncode:
            message = f"`{what}` failed on {self.destination}: {' '.join(done.stderr.split())}"
            hint = "the host needs Docker and the stackd package, and the user must be root or have sudo without a password"
            raise StackdError("launch.server", message, hint=hint)
        return done.stdout

    def _try(self, *command: str) -> subprocess.CompletedProcess[str]:
        return self._ssh("-T", "-o", "ConnectTimeout=20", "--", self.destination, shlex.join((*self._prefix, *command)))

    def _ssh(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["ssh", *arguments]
        try:
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", check=False
            )
        except OSError as error:
            raise StackdError("launch.server", f"cannot run ssh: {error.strerror}", hint="install an OpenSSH client") from error
        if done.returncode == _SSH_FAILED:
            message = f"cannot reach {self.destination}: {' '.join(done.stderr.split())}"
            raise Unavailable("launch.server", message, hint=f"make `ssh {self.destination}` work first")
        return done


def admin_name() -> str:
    """Return the cluster's name for this person on this computer."""
    return re.sub("[^a-z0-9]+", "-", f"{getpass.getuser()}-{socket.gethostname()}".lower())[:40].strip("-")


def _json_in(output: str) -> str:
    """Skip the greeting that a login script may print before a command's JSON."""
    return output[output.find("{\n") :]
