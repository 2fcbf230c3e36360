"""Installs what a server lacks, once the user has agreed. What it already has is left alone."""

from __future__ import annotations

from collections.abc import Callable

import click

from stackd.base.errors import Refused
from stackd.cli.core.width import wrap
from stackd.cli.servers.installation import Installation
from stackd.cli.servers.options import InstallOptions
from stackd.cli.servers.payload import payload_for
from stackd.cli.servers.server import INSTALL_BY_HAND, STOPPED, Server
from stackd.cli.servers.system import WIREGUARD, System, survey

_DEPENDENCIES = "the programs that it uses, where they are missing: git, gpg, HAProxy, nftables, restic and an ssh client"
_TOOLS = {
    "wireguard-tools": "to encrypt the traffic between nodes",
    "wireguard-go": "because the kernel has no WireGuard",
    "drbd-utils": "for mirrored volumes, since the kernel has DRBD",
    "apparmor": "to confine containers, since the kernel has AppArmor",
    "xz-utils": "with which Docker unpacks archives",
}
_PORTS = (
    "By default, a manager listens on ports 2377, 2378 and 2379 (TCP, with TLS) on all addresses. Nodes use 2377 and 2378 "
    "(UDP) for each other, and one that serves host names takes 80 and 443."
)
_DOCKER = (
    "Docker, from the distribution (docker.io, with docker-buildx where that is separate). Docker turns on IP forwarding and "
    "changes the firewall's rules for it, and ports that containers publish bypass ufw"
)


def prepare_first_server(
    server: Server,
    options: InstallOptions,
    *,
    is_attended: bool,
    check_first: Callable[[], None],
    dry_run: bool = False,
    wants_docker: bool = True,
) -> bool:
    """Install what the first node of a cluster lacks. Return False if a dry run has only listed it. Raises StackdError.

    `check_first` has the command's cheap checks, which are due before the minutes that installing stackd takes.
    """
    installation = plan_installation(server, options, wants_docker=wants_docker)
    if installation is None:
        return True
    if installation.payload:
        server.check_way_to_manager()
    if dry_run:
        _show(installation)
        return False
    if installation.payload:
        check_first()
    install_if_agreed(installation, options, is_attended=is_attended)
    return True


def plan_installation(server: Server, options: InstallOptions, *, wants_docker: bool) -> Installation | None:
    """Return what the server lacks, or None. It changes nothing. Raises StackdError if that can't be installed."""
    system = survey(server)
    if wants_docker and system.has_docker_snap and _has_yet_to_choose_executor(server, system):
        message = f"cannot set up {server.destination}: its Docker is from the snap, which cannot see /var/lib/stackd"
        hint = "save its data, run `snap remove docker` there, and repeat this command, which installs the package docker.io"
        raise Refused(server.purpose.code, message, hint=hint)
    lacks_docker = wants_docker and not system.has_docker and _has_yet_to_choose_executor(server, system)
    if system.has_stackd and options.package:
        click.echo(f"note: {server.destination} keeps its stackd; to replace it, use `stackd node upgrade`", err=True)
    if system.has_stackd and not lacks_docker:
        return None
    if cause := system.why_unsupported():
        if system.has_stackd:  # each command's own check of Docker has the instructions
            return None
        raise Refused(server.purpose.code, f"cannot install stackd on {server.destination}: {cause}", hint=INSTALL_BY_HAND)
    server.check_root()
    tools = system.lacking(*WIREGUARD, "drbd-utils", "apparmor")
    if lacks_docker:
        tools += system.lacking("xz-utils")
    payload = None if system.has_stackd else payload_for(server, system, options.package)
    return Installation(server, payload, has_docker=lacks_docker, tools=tools)


def _has_yet_to_choose_executor(server: Server, system: System) -> bool:
    """Return False for a node in a cluster, which has chosen its executor for good."""
    return not system.has_stackd or server.local_state()[0] in (STOPPED, "idle")


def install_if_agreed(installation: Installation, options: InstallOptions, *, is_attended: bool) -> None:
    """List what is to be installed, ask unless --install was given, and install it. Raises StackdError."""
    server = installation.server
    _show(installation)
    if not options.is_agreed:
        if not is_attended:
            message = f"cannot set up {server.destination}: it lacks these programs, and nobody has agreed to install them"
            raise Refused(server.purpose.code, message, hint="repeat the command with --install")
        if not click.confirm("Install them?", err=True):
            raise Refused("cli.declined", "nothing was changed")
    installation.prepare()
    installation.install()


def _show(installation: Installation) -> None:
    parts = []
    if installation.payload:
        parts += [installation.payload.describe(), _DEPENDENCIES]
    if installation.has_docker:
        parts.append(_DOCKER)
    parts += [f"{tool}, {_TOOLS[tool]}" for tool in installation.tools]
    lines = [f"On {installation.server.destination}, apt will install:", *(f"  - {part}" for part in parts)]
    lines.append("It adds the libraries that these depend on, but nothing that they only recommend.")
    if installation.payload:
        lines.append(_PORTS)
    click.echo(wrap("\n".join(lines)), err=True)
