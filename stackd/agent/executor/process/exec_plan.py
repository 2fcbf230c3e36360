"""Chooses the environment, user, limits and privileges of a `stackd exec` command in a task that runs without Docker."""

from __future__ import annotations

import msgspec

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.exec import ExecCommand
from stackd.agent.executor.monitor.plan import MonitorPlan
from stackd.agent.executor.process.containers import TaskContainer
from stackd.agent.executor.process.exec import cgroup_procs_files, environment_of
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.plan.build import hostname_of, resolve_privileges, task_environment
from stackd.agent.executor.process.plan.image_defaults import with_image_defaults
from stackd.agent.executor.process.plan.rootless import with_host_network
from stackd.agent.executor.templates import expand_templates
from stackd.images.model import Image
from stackd.spec.stack import ContainerSpec
from stackd.util.shielding import in_thread


async def plan_command(
    host: ProcessHost, context: TaskContext, container: ContainerSpec, command: ExecCommand, pid: int
) -> MonitorPlan:
    """Plan a command beside the task's main process `pid`. `container` is the task's spec with its image's defaults."""
    directory = host.directory(context.id)
    image = host.images.claimed(directory.path)
    isolated = host.isolated or image is not None
    home = "/" if isolated else str(TaskContainer(directory).part("home"))
    if image is not None:
        own = _image_environment(host, context, image, terminal=command.terminal)
    else:  # a different user gets its own HOME
        own = tuple(entry for entry in environment_of(pid) if not (command.user and entry.startswith("HOME=")))
        own += ("TERM=xterm",) if command.terminal else ()
    return MonitorPlan(
        argv=command.argv,
        env=(*own, *command.env),
        working_dir=command.working_dir or container.working_dir or home,
        isolated=isolated,
        user=command.user or container.user,
        limit_groups=cgroup_procs_files(pid) if host.isolated else (),
        outer_groups=cgroup_procs_files(pid) if not host.isolated and host.has_cgroup(context.id) else (),
        rights=await in_thread(lambda: resolve_privileges(container, isolated=isolated, has_image=image is not None)),
        terminal=command.terminal,
        rootless=not host.isolated,
        detached=command.detached,
    )


def _image_environment(host: ProcessHost, context: TaskContext, image: Image, *, terminal: bool) -> tuple[str, ...]:
    """Return the environment for a command in a task with an image. It comes from the spec, because the main process may
    have changed or overwritten its own.
    """
    node = host.describe()
    record = host.directory(context.id).record()
    relayed = (record.relayed or ()) if record is not None and not host.isolated else ()
    context = expand_templates(context, node, port=relayed[0].target if relayed else 0)
    hostname = record.hostname if record is not None else ""
    hostname = hostname or hostname_of(context if host.isolated else with_host_network(context, ""), node)
    container = msgspec.structs.replace(with_image_defaults(context.spec.container, image.settings), tty=terminal)
    return task_environment(container, hostname, on_host=False)
