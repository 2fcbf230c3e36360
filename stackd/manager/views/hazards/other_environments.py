"""Finds the networks, configs and secrets of another environment that a stack with a suffix, or a preview, uses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from stackd.engine.state.model import Stack
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View
from stackd.manager.views.environment_names import EnvironmentNames, Origin
from stackd.manager.views.hazards.definitions import running_definition
from stackd.spec.hazards import Hazard
from stackd.spec.stack import External, ExternalKind

CROSSED = "environment.crossed"

_PROXY_PORTS = (80, 443)


def running_crossings(view: View, stack: Stack) -> Iterator[Hazard]:
    if not (stack.suffix or stack.preview):
        return
    release = current_manifest(view, stack.name)
    if release is not None and release.externals:
        origin = Origin.of_stack(view, stack)
        yield from find_crossings(view, origin, EnvironmentNames(view, origin), release.externals, stack.shared_names)


def find_crossings(
    view: View, origin: Origin, names: EnvironmentNames, externals: Iterable[External], shared: Sequence[str]
) -> Iterator[Hazard]:
    """Yield one hazard for all `externals` that belong to another environment and aren't listed as `shared`."""
    crossed = [name for name in externals if name.name not in shared and _is_of_other_environment(view, origin, names, name)]
    if not crossed:
        return
    listed = ", ".join(dict.fromkeys(external.name for external in crossed))
    described = " and ".join(f"the {external.kind} {external.name}" for external in crossed)
    owners = sorted({owner.name for external in crossed if (owner := names.owner_of(external)) is not None})
    counterparts = [names.counterpart(external) for external in crossed]
    if all(counterparts):
        separate = f"to switch to {' and '.join(counterparts)}, write {_line(shared)}"
    else:
        separate = "to keep them apart, give this environment its own, or name another in its overlay"
    yield Hazard(
        code=CROSSED,
        subject=listed,
        message=f"it uses {described} of another environment" + (f" ({', '.join(owners)})" if owners else ""),
        choices=(separate, f"if the sharing is meant, write {_line((*shared, listed))}"),
        key=f"{crossed[0].kind}s",
    )


def _line(shared: Sequence[str]) -> str:
    return f"`x-stackd: {{shared_names: [{', '.join(shared)}]}}`"


def _is_of_other_environment(view: View, origin: Origin, names: EnvironmentNames, external: External) -> bool:
    if names.is_own(external):
        return False
    owner = names.owner_of(external)
    if owner is not None and external.name in owner.shared_names:
        return False
    if names.counterpart(external):
        return True
    if owner is None or (origin.suffix and owner.suffix == origin.suffix):
        return False
    theirs = Origin.of_stack(view, owner)
    if not origin.has_files_of(theirs):
        return False
    # Only sources say which stacks belong together. Otherwise a proxy is taken to serve the whole cluster.
    return bool(origin.source and theirs.source) or not _is_proxy_network(view, owner, external)


def _is_proxy_network(view: View, owner: Stack, external: External) -> bool:
    if external.kind is not ExternalKind.NETWORK:
        return False
    tasks = (service.task for service in running_definition(view, owner.name).services)
    attached = (task for task in tasks if any(attachment.network == external.name for attachment in task.networks))
    return any(port.published in _PROXY_PORTS for task in attached for port in task.ports)
