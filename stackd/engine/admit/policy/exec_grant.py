"""Admission check of `exec`, `run` and `port-forward` by a deployer whom an admin has granted them (`StackLimit.may_exec`).

A command has everything that its task has. So unlike a deployment, which may keep what an admin has once given to a stack, it
is refused for a task that has anything which the user couldn't have given it.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.admit.policy.held_access import admission_only_access, granted_specs
from stackd.engine.admit.policy.service_uses import NETWORK_FILE_SYSTEMS
from stackd.engine.admit.refusal import Refusal
from stackd.engine.slots.slots import node_matches, spec_of
from stackd.engine.state.host_policy import HOST, denied_access, host_access_of, needs_host, required_entry
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.model import Service, Task
from stackd.engine.state.nodes.features import CHECKS_COMMANDS_FEATURE
from stackd.engine.state.services.executor_choice import PER_NODE, chosen_executor, has_command
from stackd.engine.state.sources.ownership import volume_claims
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.values.nodes import NodeDescription
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import has_private_output
from stackd.spec.stack import AUTO, PROCESS, TaskSpec

_ASK_ADMIN = "ask an admin to run the command"


class _Reach(NamedTuple):
    """Something that a task has beyond the user's stacks. `what` is a phrase that follows the service's name."""

    what: str
    hint: str = _ASK_ADMIN


def exec_limit(view: View, principal: Principal) -> StackLimit | None:
    """Return the limit within which a caller may run commands, or None for an admin.

    Raises Refusal if the user has lost the right since the request was authorized.
    """
    if principal.kind is not PrincipalKind.CERTIFICATE:
        return None
    user = view.users.get(principal.name)
    if user is not None and user.role is UserRole.ADMIN:
        return None
    if user is None or user.limit is None or not user.limit.may_exec:
        raise Refusal("api.access.denied", f"user {principal.name} lost the right to run commands while the request waited")
    return user.limit


def check_task(view: View, principal: Principal, service: Service, task: Task) -> None:
    """Raise Refusal unless the caller may run commands in a task, and connect to its ports."""
    limit = exec_limit(view, principal)
    if limit is None:
        return
    running = replace(service, spec=task.spec)  # during an update, a task may have more than its service
    _check_version(LimitedAccess(view, limit), principal.name, running)
    node = view.node_statuses.get(task.node_id)
    if node is None:
        raise Refusal("exec.not_running", f"the node of this task of {service.name} has left the cluster")
    spec = spec_of(view, task.spec)
    if reach := _reach_on_node(running, spec, node.description):
        raise _refusal(principal.name, service, reach)
    if any(host_access_of(spec)) and CHECKS_COMMANDS_FEATURE not in node.description.features:
        what = f"has host paths on {node.description.hostname}, whose stackd is too old to check where they lead"
        raise _refusal(principal.name, service, _Reach(what, "ask an admin to run `stackd node upgrade`"))


def confine_one_off(view: View, limit: StackLimit, user: str, origin: Service, spec: TaskSpec) -> TaskSpec:
    """Return the spec of a limited user's one-off command, which avoids the nodes where it would reach the host.

    Raises Refusal if the user may not run commands with the settings of `origin`, or if no other node would be left.
    """
    _check_version(LimitedAccess(view, limit), user, origin)
    nodes = [status for status in view.node_statuses.values() if node_matches(view, spec, status.id)]
    avoided = {node.id: reach for node in nodes if (reach := _reach_on_node(origin, spec, node.description))}
    if avoided and len(avoided) == len(nodes):
        raise _refusal(user, origin, avoided[min(avoided)])
    constraints = (*spec.placement.constraints, *(f"node.id != {node_id}" for node_id in sorted(avoided)))
    return replace(spec, placement=replace(spec.placement, constraints=constraints))


def _check_version(access: LimitedAccess, user: str, service: Service) -> None:
    """Raise Refusal if one version of a service has anything beyond the user's stacks and allowlist."""
    view, limit = access.view, access.limit
    if not limit.covers(service.stack):
        message = f'{user} may not access the service "{service.name}": the user is limited to the stacks {limit}'
        raise Refusal("api.access.denied", message, "ask a cluster admin for access")
    if has_private_output(view, service.stack):
        raise _refusal(user, service, _Reach("is a rehearsal's copy, which runs on restored data"))
    spec = spec_of(view, service.spec)
    reaches = (
        *_host_access(view, limit, spec),
        *_network_owner_access(view, limit, service, spec),
        *_foreign_secrets(access, spec),
        *_foreign_volumes(access, service),
        *_shared_exports(access, spec),
    )
    if reaches:
        raise _refusal(user, service, reaches[0])


def _host_access(view: View, limit: StackLimit, spec: TaskSpec) -> Iterator[_Reach]:
    for access in (*host_access_of(spec), *admission_only_access(view, spec)):
        # Only a node knows where a template leads, and it has checked that against the allowlist of whoever deployed the task.
        if needs_host(access.path) or "{{" in access.path:
            yield _Reach(access.what)
        elif denied_access([access], limit.allowed):
            entry = required_entry(access.path)
            or_allow = "" if entry == HOST else f", or to add `--allow {shlex.quote(entry)}` to the user"
            yield _Reach(f"{access.what}, which is not on the user's allowlist", _ASK_ADMIN + or_allow)


def _network_owner_access(view: View, limit: StackLimit, service: Service, spec: TaskSpec) -> Iterator[_Reach]:
    """Yield the host access of the service whose network namespace a task joins, and whose local ports it can reach."""
    if not spec.network_of:
        return
    name = view.full_service_name(service.stack, spec.network_of)
    owner = view.service_named(name)
    if owner is None or not limit.covers(owner.stack):
        yield _Reach(f"runs in the network of {name}, which is not one of the user's services")
        return
    for granted in granted_specs(view, owner, tasks=True):
        for reach in _host_access(view, limit, granted.spec):
            yield reach._replace(what=f"runs in the network of {name}, and that {reach.what}")


def _foreign_secrets(access: LimitedAccess, spec: TaskSpec) -> Iterator[_Reach]:
    for ref in spec.container.secrets:
        secret = access.view.secrets.get(ref.source)
        if secret is None:
            if not access.owns_name(ref.source):
                yield _Reach(f'has the removed secret "{ref.source}"')
        elif secret.stack:
            if not access.limit.covers(secret.stack):
                yield _Reach(f'has the secret "{secret.name}" of another stack')
        elif access.is_used_by_others(secret) or _has_foreign_name(access, secret.name):
            yield _Reach(f'shares the secret "{secret.name}" with another stack')


def _has_foreign_name(access: LimitedAccess, name: str) -> bool:
    """Return True if a name has the form `STACK_...` for an existing stack that is not the user's."""
    is_prefixed = any(name[:at] in access.view.stacks for at, character in enumerate(name) if character == "_")
    return is_prefixed and not access.owns_name(name)


def _foreign_volumes(access: LimitedAccess, service: Service) -> Iterator[_Reach]:
    for claim in volume_claims(access.view, service):
        if any(access.claims_of_others.on_volume(claim.name)):
            yield _Reach(f'shares the volume "{claim.name}" with another stack')
        elif _has_foreign_name(access, claim.name):
            yield _Reach(f'has the volume "{claim.name}" of another stack')


def _shared_exports(access: LimitedAccess, spec: TaskSpec) -> Iterator[_Reach]:
    """Yield the volumes that mount the same NFS or SMB export as another stack's, which may call it by another name."""
    exports = _exports(spec)
    if not exports:
        return
    rows = filter(None, (access.view.specs.get(service.spec) for service in access.other_services))
    of_others = {export for row in rows for export in _exports(row.spec)}
    for export, volume in exports.items():
        if export in of_others:
            yield _Reach(f'shares the storage of the volume "{volume}" with another stack')


def _exports(spec: TaskSpec) -> dict[str, str]:
    """Return the name of the volume for each remote path that a task mounts."""
    exports = {}
    for mount in spec.container.mounts:
        options = dict(mount.driver_options)
        if options.get("type") in NETWORK_FILE_SYSTEMS:
            exports[options.get("device", "").rstrip("/")] = mount.source
    return exports


def _reach_on_node(service: Service, spec: TaskSpec, node: NodeDescription) -> _Reach | None:
    """Return the host access that a task has only because its node has no Docker."""
    if PROCESS not in node.executors:
        return None
    is_auto = spec.executor == AUTO and has_command(spec)  # its choice follows an allowlist that may have changed since
    if is_auto or chosen_executor(service, spec) in (PER_NODE, PROCESS):
        return _Reach(f"runs directly on the host {node.hostname}, without an image")
    if "namespaces" not in node.features:
        return _Reach(f"uses the host network of {node.hostname}, where stackd runs without root")
    return None


def _refusal(user: str, service: Service, reach: _Reach) -> Refusal:
    return Refusal("policy.exec", f"{user} may not run commands in {service.name}: it {reach.what}", reach.hint)
