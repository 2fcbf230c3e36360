"""Admission check of a pull request's commit: it has a limited user's rights, which its source's settings give.

See design/sources.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from stackd.engine.admit.inputs import DeployCommit, Violation
from stackd.engine.admit.policy.environments import refuse
from stackd.engine.admit.policy.stack_limits import check_stack_limit
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import RowChange
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.model import Source
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.values.source_previews import OVERLAY_HINT
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.spec.builds.preview_images import PREVIEW_LIMIT
from stackd.spec.stack import NetworkSpec, ServiceMode

MAX_TASKS = 32
"""Number of tasks of one pull request. Without it, a limit on each task's memory would mean nothing."""

MAX_NETWORKS = 8
"""Number of networks of one pull request. Docker's default address pools have room for about 30."""

_NETWORK_OPTIONS = frozenset({"encrypted", "com.docker.network.driver.mtu"})


def check_preview_limits(view: View, source: Source, given: DeployCommit, changes: Sequence[RowChange]) -> None:
    """Raise Refusal if the `changes` that a pull request's commit has made go beyond its own stacks and host names."""
    assert source.preview_of is not None
    hosts = source.preview_of.hosts
    owned = {stack.name for stack in view.stacks.values() if stack.owner.source == source.name}
    stacks = tuple(sorted(name for name in owned.union(given.prune) if name.endswith(source.suffix)))
    access = LimitedAccess(view, StackLimit(stacks=stacks, hosts=hosts))
    check_stack_limit(access, source.name, changes, hint=f"{OVERLAY_HINT}; it may serve {', '.join(hosts)}")
    _check_size(view, access)
    refuse(
        Violation(code=PREVIEW_LIMIT, message=f"a preview may not {action}", hint=OVERLAY_HINT, stack=stack.name, key=key)
        for stack in given.stacks
        for action, key in _host_uses(view, stack)
    )


def _check_size(view: View, access: LimitedAccess) -> None:
    tasks = 0
    for service in access.own_services:
        if service.removing:
            continue
        settings = service.submitted.settings
        is_global = settings.mode in (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB)
        tasks += len(view.nodes) if is_global else max(settings.replicas, 1)
    networks = sum(1 for network in view.networks.values() if access.limit.covers(network.stack) and not network.removing)
    for what, count, most in (("tasks", tasks, MAX_TASKS), ("networks", networks, MAX_NETWORKS)):
        if count > most:
            raise Refusal(PREVIEW_LIMIT, f"a preview may not have {count} {what}: the limit is {most}", OVERLAY_HINT)


def _host_uses(view: View, stack: StackManifest) -> Iterator[tuple[str, str]]:
    """Yield the action and the key for each use of a host's facilities that a limited user would be allowed."""
    for network in stack.networks:
        if not _is_plain(network):
            yield f'choose the driver, options or addresses of the network "{network.name}"', "networks"
    for service in stack.services:
        row = view.specs.get(service.spec)
        if row is None:
            continue
        key = f"services.{service.name}"
        if row.spec.container.runtime:
            yield f"choose the runtime of {service.name}", f"{key}.runtime"
        if any(attachment.network == "bridge" for attachment in row.spec.networks):
            yield f"put {service.name} on Docker's shared bridge", f"{key}.network_mode"


def _is_plain(network: NetworkSpec) -> bool:
    if network.pools or network.ipam_options or network.ipam_driver not in ("", "default"):
        return False
    return network.driver in ("overlay", "bridge") and _NETWORK_OPTIONS.issuperset(dict(network.driver_options))
