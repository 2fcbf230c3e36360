"""Puts a task that runs without Docker into the network namespace of another task (`network_mode: service:NAME`).

The task is prepared like one on the host's network, which needs no interfaces or rules, and then enters the owner's namespace.
"""

from __future__ import annotations

import os
import stat
from contextlib import ExitStack, suppress
from dataclasses import replace

import msgspec

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.monitor.identity import process_identity
from stackd.agent.executor.monitor.plan import MonitorPlan
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.task_dir import HOSTS_FILE
from stackd.base.errors import TaskFault
from stackd.spec.stack import NetworkAttachment

_RESOLV_CONF_BYTES = 65536


def without_own_network(host: ProcessHost, context: TaskContext) -> TaskContext:
    """Adjust a task that shares another task's network namespace: it gets that task's host name, and the network `host` so that
    no namespace is created for it.
    """
    owner = context.assignment.network_task
    record = host.directory(owner).record()
    container = msgspec.structs.replace(context.spec.container, hostname=(record.hostname if record else "") or owner[:12])
    spec = msgspec.structs.replace(context.spec, container=container, networks=(NetworkAttachment(network="host"),))
    return replace(context, spec=spec)


def in_owner_network(host: ProcessHost, context: TaskContext, plan: MonitorPlan) -> MonitorPlan:
    """Return a task's runtime configuration with the network namespace, hosts file and resolv.conf of the task whose network it
    shares. Raises TaskFault and OSError.
    """
    directory, pid = host.directory(context.assignment.network_task), owner_pid(host, context)
    own_hosts = str(host.directory(context.id).path / HOSTS_FILE)
    resolver = _resolv_conf(pid)  # a VPN client may have replaced it
    return replace(
        plan,
        network_pid=pid,
        etc=tuple(replace(file, data=resolver) if file.target == "/etc/resolv.conf" else file for file in plan.etc),
        mounts=tuple(
            replace(one, source=str(directory.path / HOSTS_FILE)) if one.source == own_hosts else one for one in plan.mounts
        ),
    )


def owner_pid(host: ProcessHost, context: TaskContext) -> int:
    """Return the init PID of the task whose network namespace this task shares.

    Raises TaskFault if that process has exited, even if its PID was reused.
    """
    record = host.directory(context.assignment.network_task).record()
    if record is not None and record.init:
        pid = int(record.init.partition(" ")[0])  # an identity begins with the PID
        with suppress(OSError):
            if process_identity(pid) == record.init:
                return pid
    raise TaskFault(
        "agent.process.prepare", f"cannot share the network of service {context.spec.network_of}: it has no running task"
    )


def _resolv_conf(pid: int) -> bytes:
    """Read the resolv.conf of a task. Symlinks are refused, because they would be resolved on the host. Raises OSError."""
    with ExitStack() as stack:
        etc = os.open(f"/proc/{pid}/root/etc", os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
        stack.callback(os.close, etc)
        file = os.open("resolv.conf", os.O_PATH | os.O_NOFOLLOW, dir_fd=etc)
        stack.callback(os.close, file)
        if not stat.S_ISREG(os.fstat(file).st_mode):
            raise TaskFault("agent.process.prepare", "cannot share a network whose /etc/resolv.conf is not a regular file")
        return stack.enter_context(open(f"/proc/self/fd/{file}", "rb")).read(_RESOLV_CONF_BYTES)
