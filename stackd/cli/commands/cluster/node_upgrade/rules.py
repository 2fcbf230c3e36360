"""Decides whether nodes may be upgraded, in which order, and when the cluster has recovered from each. No I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from stackd.api.views import NodeView, ServiceView, TaskView
from stackd.base.errors import Refused
from stackd.base.versions import PREVIOUS_RELEASE, is_supported
from stackd.cli.servers.payload import python_version
from stackd.cli.servers.server import release_of
from stackd.cli.servers.system import System
from stackd.engine.state.values import Role

_PIP_STEPS = (
    "install the package over it once with `apt install ./stackd_*.deb` (see `make deb`), or in a clone there, run "
    "`python3.14 -V && rm /opt/stackd/bin/python* && python3.14 -m venv /opt/stackd`, "
    "`/opt/stackd/bin/pip install --require-hashes -r packaging/requirements.txt`, "
    "`/opt/stackd/bin/pip install --no-deps --force-reinstall .`, `stackd service-unit install` and `systemctl restart stackd`"
)


def version_order(version: str) -> tuple[int, ...]:
    """Return a key that sorts versions, with a development build before its release."""
    release, is_development, _ = version.partition(".dev")
    return (*map(int, re.findall(r"\d+", release)), not is_development)


def refusal(destination: str, cause: str, hint: str) -> Refused:
    return Refused("node.upgrade.refused", f"cannot upgrade {destination}: {cause}", hint=hint)


def check_installation(destination: str, system: System) -> None:
    """Raise Refused unless the server's daemon runs from the package, so that apt replaces and restarts it."""
    if not system.package_version:
        raise refusal(destination, "its service doesn't run stackd's Debian package", f"for a pip installation, {_PIP_STEPS}")
    if cause := system.why_unsupported():
        raise refusal(destination, cause, "install the new package there with apt")
    if not system.runs_service:
        raise refusal(destination, "its service isn't running", "run `stackd service-unit install` there as root")


def needs_upgrade(destination: str, node: NodeView, system: System, version: str) -> bool:
    """Return False if the daemon and the installed files have the version. Raises Refused if either is newer."""
    present = {node.version, python_version(system.package_version)}
    newest = max(present, key=version_order)
    if version_order(newest) > version_order(version):
        hint = f"install stackd {newest} on this computer; a downgrade is done with apt on the server"
        raise refusal(destination, f"it has stackd {newest}, which is newer than {version}", hint)
    return present != {version} or not system.has_stackd


def check_no_release_is_skipped(upgraded: Sequence[NodeView], nodes: Sequence[NodeView], version: str) -> None:
    """Raise Refused if `version` would have to work with a node that is too old for it while the `upgraded` nodes restart."""
    if release_of(version) <= release_of(PREVIOUS_RELEASE):
        return
    present = (node for node in nodes if node.state == "ready" or node in upgraded)
    behind = [f"{node.hostname} ({node.version})" for node in present if not is_supported(node.version)]
    if not behind:
        return
    cause = f"it works only with {PREVIOUS_RELEASE} and later, and these nodes are older: {', '.join(behind)}"
    command = "stackd node upgrade USER@HOST... --package FILE"
    hint = f"first upgrade them to {PREVIOUS_RELEASE}, with `{command}` and the package of that release"
    raise refusal(f"to stackd {version}", cause, hint)


def is_other_build(commit: str, present: Sequence[str]) -> bool:
    """Return True if the code of `commit` may differ from that of the `present` commits, which have its version number."""
    return commit.endswith("-dirty") or set(present) != {commit}


def is_shut_out(node: NodeView) -> bool:
    """Return True if a node runs, but is too old to take part in the cluster. Its restart can't make anything worse."""
    return node.unhealthy and not is_supported(node.version)


def restart_order(node: NodeView) -> tuple[bool, bool]:
    """Return a key that sorts the nodes that are shut out first, since the quorum may need them, and the leader last."""
    return not is_shut_out(node), node.manager_status == "leader"


def fenced_tasks_at_risk(fenced: Sequence[TaskView], upgraded: Sequence[NodeView], nodes: Sequence[NodeView]) -> list[TaskView]:
    """Return the fenced tasks whose node will be without a manager for a moment, and may exceed its lease."""
    managers = [node for node in nodes if node.role == Role.MANAGER]
    if len(managers) <= 2 and any(node.role == Role.MANAGER for node in upgraded):  # each restart costs the quorum
        return list(fenced)
    names = {name for node in upgraded for name in (node.id, node.hostname)}
    return [task for task in fenced if task.node in names]


@dataclass(frozen=True, slots=True)
class Health:
    """The cluster at one moment."""

    nodes: Sequence[NodeView]
    services: Sequence[ServiceView]

    def doubts(self, before: Health, upgraded: Sequence[NodeView]) -> list[str]:
        """Return what forbids the next restart. What was broken `before` is no reason, except for these nodes and managers."""
        upgraded_ids = {node.id for node in upgraded}
        needed = upgraded_ids | {node.id for node in before.nodes if node.state == "ready"}
        doubts = []
        for node in self.nodes:
            if node.id in upgraded_ids and is_shut_out(node):
                continue
            if node.role == Role.MANAGER and node.manager_status not in ("leader", "reachable"):
                doubts.append(f"the manager {node.hostname} is unreachable")
            elif node.id in needed and node.state != "ready":
                doubts.append(f"{node.hostname} is {node.state}")
        steady = {service.id: service.running for service in before.services if _is_steady(service)}
        for service in self.services:
            expected = min(steady.get(service.id, 0), service.replicas)
            if service.running < expected and not service.removing:
                doubts.append(f"{service.name} runs {service.running} of {expected} tasks")
        return doubts


def _is_steady(service: ServiceView) -> bool:
    return service.converged and "job" not in service.mode
