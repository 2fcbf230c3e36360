"""A host on which stackd's own setup commands run through the user's `ssh`."""

from __future__ import annotations

import getpass
import json
import re
import shlex
import socket
import subprocess
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, NamedTuple

import click

from stackd.api.transport.addresses import DEFAULT_PORT
from stackd.api.transport.contexts import Context, parse_context
from stackd.api.transport.ssh_tunnel import LOOPBACK
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.builds.docker import version_needs_buildx
from stackd.cli.core.context_routes import with_named_route
from stackd.cli.servers.ssh import SshConnection, error_text
from stackd.cli.wait.poll import poll_until
from stackd.util.ssh import has_jump_host

STOPPED = "stopped"
MANAGER = "manager"
INSTALL_BY_HAND = "install stackd there from the tar archive of `make dist`, or with pip and a link in /usr/bin"

_CLUSTER_INFO = ("stackd", "cluster", "info", "-o", "json")
_START_SECONDS = 60
_CONNECT_SECONDS = 3


class Purpose(NamedTuple):
    """The command that uses a server, as its errors name it. `by_hand` is the way for a server that it can't set up."""

    command: str
    code: str
    parameter: str
    by_hand: str


class Server:
    """A host that `ssh DESTINATION` reaches, as root or as a user who may use sudo without a password."""

    def __init__(self, destination: str, purpose: Purpose) -> None:
        if destination.startswith("-"):
            raise click.BadParameter("write USER@HOST", param_hint=purpose.parameter)
        self.purpose = purpose
        self.destination = destination
        self.ssh = SshConnection(destination, purpose.code)
        settings = self.ssh.settings
        self.address = settings.get("hostname") or destination.rpartition("@")[2]
        self.has_jump_host = has_jump_host(settings)
        self.as_root = [] if settings.get("user") == "root" else ["sudo", "-n"]

    def local_state(self) -> tuple[str, str]:
        """Return the state of the host's node, or STOPPED, and the ID of its cluster. Raises StackdError."""
        node = self.local_node()
        if node is None:
            return STOPPED, ""
        return node["state"], node["cluster"]

    def local_node(self) -> Any:
        """Return the host's LocalNodeView as JSON, or None if no daemon runs. Raises StackdError."""
        done = self._try(*_CLUSTER_INFO)
        if "api.no_daemon" in done.stderr:
            return None
        node = json.loads(_json_in(self._checked(done, _CLUSTER_INFO)))["node"]
        if node is None:
            message = f"cannot set up {self.destination}: root's commands there go to a remote cluster"
            raise Refused(self.purpose.code, message, hint="run `stackd context use local` there as root")
        return node

    def node_state(self) -> tuple[str, str]:
        """Return the `local_state` of a host that is a manager or can become the first one. Raises StackdError."""
        state, cluster = self.local_state()
        if state not in (STOPPED, "idle", "alone", MANAGER):
            message = f"cannot set up {self.destination}: its node's state is {state}"
            raise Refused(self.purpose.code, message, hint="name a running manager with --server")
        return state, cluster

    def check_root(self) -> None:
        """Raise StackdError if the user is not root, and sudo refuses or wants a password."""
        if not self.as_root:
            return
        done = self._try("true")
        if done.returncode:
            rule = f"{self.ssh.settings['user']} ALL=(ALL) NOPASSWD: ALL"
            hint = f"connect as root, or have root add `{rule}` with `visudo -f /etc/sudoers.d/stackd`"
            raise StackdError(self.purpose.code, f"cannot use sudo on {self.destination}: {error_text(done)}", hint=hint)

    def start_daemon(self) -> None:
        self.run("stackd", "service-unit", "install")
        if not poll_until(lambda: self.local_state()[0] != STOPPED, _START_SECONDS, 1):
            message = f"the daemon on {self.destination} doesn't answer in /var/lib/stackd"
            hint = f"as root there, read `journalctl -u stackd`; if it has another --data-dir, use {self.purpose.by_hand}"
            raise Unavailable(self.purpose.code, message, hint=hint)

    def create_cluster(self, *options: str) -> None:
        if self.node_state()[0] != MANAGER:  # a daemon that was only stopped already has one
            self.run("stackd", "cluster", "init", *options)

    def add_admin(self) -> Context:
        """Create credentials for this laptop. They first try the address of `ssh`, since the advertised one may be private."""
        printed = self.run("stackd", "user", "add", admin_name(), "--role", "admin")
        context = parse_context(_json_in(printed).encode(), self.destination)
        return with_named_route(context, [self.address], ())

    def check_way_to_manager(self) -> None:
        """Raise Refused if this computer could reach a new cluster's manager neither directly nor through ssh."""
        if _may_be_open(self.address, DEFAULT_PORT) or not self.ssh.forbids_forwarding(f"{LOOPBACK}:{DEFAULT_PORT}"):
            return
        message = f"cannot set up {self.destination}: its port {DEFAULT_PORT} can't be reached, and its sshd forbids forwarding"
        hint = (
            "set `AllowTcpForwarding local` in its /etc/ssh/sshd_config and reload sshd, "
            f"or open the port, as with `ufw allow {DEFAULT_PORT}/tcp`"
        )
        raise Refused(self.purpose.code, message, hint=hint)

    def version(self) -> str:
        return str(self.run_json("stackd", "version")["version"])

    def commits(self) -> tuple[str, str]:
        """Return the commits of the installed files and of the running daemon. One that is unknown is ""."""
        printed = self.run_json("stackd", "version", "--daemon")
        return printed["commit"], printed["daemon"]["commit"]

    def listens_on(self, port: int) -> bool:
        """Return True if `ss` there shows a program on a TCP port."""
        return "LISTEN" in self._try("ss", "-ltn", f"sport = :{port}").stdout

    def lacks_buildx(self) -> bool:
        """Return True if Docker can't build there. Debian and Ubuntu package the plugin separately."""
        if not version_needs_buildx(self.run("docker", "--version")):
            return False
        return self._try("docker", "buildx", "version").returncode != 0

    def run(self, *command: str) -> str:
        """Run a command as root, and return its output. Raises StackdError."""
        return self._checked(self._try(*command), command)

    def run_json(self, *command: str, stdin: str = "") -> Any:
        """Run one of stackd's commands as root, and return its JSON document. Raises StackdError."""
        done = self._try(*command, "-o", "json", stdin=stdin)
        return json.loads(_json_in(self._checked(done, command)))

    def close(self) -> None:
        self.ssh.close()

    def _try(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return self.ssh.run(*self.as_root, *command, stdin=stdin)

    def _checked(self, done: subprocess.CompletedProcess[str], command: Sequence[str]) -> str:
        if not done.returncode:
            return done.stdout
        self._check_can_run(command[0], error_text(done))
        words = takewhile(lambda word: not word.startswith("-"), command)
        message = f"`{shlex.join(words)}` failed on {self.destination}: {error_text(done)}"
        hint = f"correct that on the server, and run `{self.purpose.command}` again"
        raise StackdError(self.purpose.code, message, hint=hint)

    def _check_can_run(self, program: str, failure: str) -> None:
        """Raise StackdError if a program has failed because sudo refuses it, or because it isn't installed."""
        if not self._try(program, "--help").returncode:
            return
        self.check_root()
        hint = INSTALL_BY_HAND
        if program == "docker":
            hint = "install Docker there, from the package docker.io or docker-ce"
        raise StackdError(self.purpose.code, f"cannot run {program} on {self.destination}: {failure}", hint=hint)


def release_of(version: str) -> tuple[int, ...]:
    """Return the major and minor number of a version."""
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


def admin_name() -> str:
    """Return the cluster's name for this person on this computer."""
    return re.sub("[^a-z0-9]+", "-", f"{getpass.getuser()}-{socket.gethostname()}".lower())[:40].strip("-")


def _may_be_open(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), _CONNECT_SECONDS).close()
    except ConnectionRefusedError:  # nothing listens yet
        return True
    except OSError:
        return False
    return True


def _json_in(output: str) -> str:
    """Skip the greeting that a login script may print before a command's JSON."""
    return output[output.find("{\n") :]
