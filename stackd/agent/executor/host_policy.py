"""Checks on the node that a task uses only the host paths and privileges that it is allowed. Only the node can expand templates
and resolve symlinks.

The manager has already rejected the violations that it could see (`engine.admit.policy.host_policy`). The task's assignment
carries the same allowlist.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.api.transport.paths import task_socket_path
from stackd.base.errors import TaskFault
from stackd.engine.state.host_policy import (
    HOST,
    HostAccess,
    denied_access,
    host_access_of,
    needs_host,
    outermost,
    required_entry,
)
from stackd.spec.volumes.docker_socket import USUAL_PATHS

type _Fault = Callable[[HostAccess, str, str, str], TaskFault]
"""Makes the error for an access, from its real path, the allowlist entry that it needs, and a clause with the reason."""


async def check_host_access(context: TaskContext, hidden: Path) -> None:
    """Raise TaskFault if a task uses a host path or privilege, such as a bind mount or a device, that the user who deployed it
    isn't allowed. Its templates must already be expanded. `hidden` is the daemon's data directory.
    """
    if HOST not in context.assignment.allowed:
        # In a thread, because a network file system may block indefinitely.
        await asyncio.to_thread(_check, context, context.assignment.allowed, hidden, _forbidden)


async def check_command_access(context: TaskContext, allowed: tuple[str, ...], hidden: Path) -> None:
    """Raise TaskFault if a task's host paths lead out of the allowlist of a limited user who wants to run a command in it."""
    await asyncio.to_thread(_check, context, allowed, hidden, _forbidden_command)


def _check(context: TaskContext, allowed: tuple[str, ...], hidden: Path, forbidden: _Fault) -> None:
    directories = [os.path.realpath(entry) for entry in outermost_allowed_paths(allowed)]
    data = os.path.realpath(hidden)
    for access in host_access_of(context.spec):
        if access.path == str(task_socket_path(hidden.absolute())):
            access = access._replace(path=USUAL_PATHS[0])  # stackd's socket needs the same permission as the engine's
        real = os.path.realpath(access.path) if access.path else ""
        if ".." in access.path.split("/"):
            raise forbidden(access, real, HOST, "")
        if real and needs_host(real, data):
            raise forbidden(access, real, HOST, f", which overlaps stackd's data directory {data}")
        if denied_access([access._replace(path=real)], directories):
            raise forbidden(access, real, required_entry(real, data), "")


def outermost_allowed_paths(allowed: tuple[str, ...]) -> list[str]:
    """Return the host paths in the bind-mount allowlist that aren't inside another allowed path. A task could have replaced a
    nested one with a symlink.
    """
    return [entry for entry in outermost(allowed) if entry.startswith("/")]


def _forbidden(access: HostAccess, real: str, entry: str, why: str) -> TaskFault:
    resolves = f", which resolves to {real}" if real != access.path else ""
    message = f"the service {access.what}{resolves}{why}: the user or source that deployed it is not allowed this host access"
    return TaskFault("agent.policy", message, hint=f"it needs the allowlist entry `{entry}`, or an admin must deploy it")


def _forbidden_command(access: HostAccess, real: str, _entry: str, why: str) -> TaskFault:
    resolves = f", which resolves to {real}" if real != access.path else ""
    message = f"the task {access.what}{resolves}{why}: that is beyond the user's allowlist"
    return TaskFault("policy.exec", message, hint="ask an admin to run the command")
