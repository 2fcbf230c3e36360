"""Detection of the daemon's privileges, and the restrictions on running images in rootless mode."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import cache
from pathlib import Path

import msgspec

from stackd import images
from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.process.plan.unsupported import keys_that_need
from stackd.base.errors import TaskFault
from stackd.spec.plain.key import Need
from stackd.spec.stack import NetworkAttachment, TaskSpec

_CAP_NET_ADMIN, _CAP_SYS_ADMIN = 12, 21
_USERNS_PROBE = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from stackd.images.userns import probe_rootless_support; print(probe_rootless_support(sys.argv[2]))"
)
_USERNS_PROBE_SECONDS = 10.0
_ROOT = ("", "0", "root")


@cache
def may_isolate() -> bool:
    """Return True if the daemon can create namespaces. Root in a container often lacks the required capabilities."""
    status = Path("/proc/self/status").read_text()
    effective = next(int(line.split()[1], 16) for line in status.splitlines() if line.startswith("CapEff:"))
    return os.geteuid() == 0 and all(effective >> capability & 1 for capability in (_CAP_NET_ADMIN, _CAP_SYS_ADMIN))


@cache
def image_support_error(folder: Path) -> str:
    """Return the reason why this daemon can't run container images stored in `folder` without Docker, or "" if it can. Without
    root, this tests user namespaces.
    """
    if may_isolate():
        return ""
    library = str(Path(images.__file__).parents[2])
    command = [sys.executable, "-I", "-S", "-c", _USERNS_PROBE, library, str(folder)]
    try:
        tried = subprocess.run(command, capture_output=True, text=True, timeout=_USERNS_PROBE_SECONDS, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        return f"cannot test for user namespace support: {error}"
    return tried.stdout.strip()


def with_host_network(context: TaskContext, support_error: str) -> TaskContext:
    """Return the task context switched to host networking, as rootless mode requires. Raises TaskFault if the task needs
    root.
    """
    if support_error:
        text = f"cannot run {context.spec.container.image} without root on this node: {support_error}"
        raise TaskFault("agent.process.needs_root", text, hint="run stackd as root, or use the Docker executor")
    networks = [attachment.network for attachment in context.spec.networks]
    if "none" in networks:
        raise _needs_root("a task without a network")
    spec = msgspec.structs.replace(context.spec, networks=(NetworkAttachment(network="host"),))
    return TaskContext(context.assignment, spec, context.files, context.networks)


def check_rootless(spec: TaskSpec) -> None:
    """Raise TaskFault if the service or its image uses a setting that rootless mode does not support, such as another user."""
    container = spec.container
    user, _, group = container.user.partition(":")
    if user not in _ROOT or group not in _ROOT:
        raise _needs_root(f"user {container.user}")
    for subject, _ in keys_that_need(spec, Need.ROOT):
        raise _needs_root(subject)
    if container.devices:
        raise _needs_root("devices")
    if any({ref.uid, ref.gid} - {"", "0"} for ref in (*container.configs, *container.secrets)):
        raise _needs_root("a config or secret of another user")


def _needs_root(what: str) -> TaskFault:
    text = f"{what} needs root: a rootless container has only the root user and uses the host's network"
    return TaskFault("agent.process.needs_root", text, hint="run stackd as root, or use the Docker executor")
