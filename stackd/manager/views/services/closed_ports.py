"""Names the ports that `x-stackd.public_ports` closes, in the plan and the result of the release that brings them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from stackd.api.views import WarningView
from stackd.api.views.problems import CLOSED_PORTS
from stackd.engine.state.model.releases import Release
from stackd.engine.state.routes.port_targets import routed_targets
from stackd.engine.state.values.revisions import RevisionState
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceSettings
from stackd.spec.syntax.port_ranges import ranges_of, stored_targets

_MAX_NAMED = 50
_HTTPS_PORT = 443


def planned_port_warnings(before: View, after: View, stacks: Iterable[str]) -> Iterator[WarningView]:
    """Yield a warning for each stack that would get further closed ports."""
    for stack in stacks:
        yield from _warnings(after, stack, _submitted(before, stack), _submitted(after, stack))


def released_port_warnings(view: View, stacks: Iterable[str], commit: str) -> Iterator[WarningView]:
    """Yield a warning for each stack that has more closed ports with `commit` than in the last release that worked."""
    for stack in sorted(stacks):
        working = None
        for release in view.stored_releases(stack):
            if release.label == commit:
                yield from _warnings(view, stack, _released(view, working), _released(view, release))
                break
            if release.state is RevisionState.CONVERGED:
                working = release


def _submitted(view: View, stack: str) -> dict[str, ServiceSettings]:
    return {service.name.removeprefix(f"{stack}_"): service.submitted.settings for service in view.services_of_stack(stack)}


def _released(view: View, release: Release | None) -> dict[str, ServiceSettings]:
    manifest = view.manifests.get(release.manifest) if release else None
    if manifest is None:
        return {}
    return {service.name: service.settings for service in manifest.stack.services}


def _warnings(
    view: View, stack: str, before: Mapping[str, ServiceSettings], after: Mapping[str, ServiceSettings]
) -> Iterator[WarningView]:
    entries = []
    for name, settings in sorted(after.items()):
        added = stored_targets(settings.closed_ports) - stored_targets(before.get(name, ServiceSettings()).closed_ports)
        if added:
            added -= _replaced_by_routes(view, f"{stack}_{name}")
        entries += [f"{name}:{ports}" for ports in ranges_of(added)]
    if not entries:
        return
    named = ", ".join(entries[:_MAX_NAMED])
    if len(entries) > _MAX_NAMED:
        named += f" and {len(entries) - _MAX_NAMED} more"
    lines = " or ".join(f"`- {entry}`" for entry in entries[:_MAX_NAMED])
    yield WarningView(
        message=f"{stack} keeps {named} closed to the outside; its services still reach each other",
        hint=f"to open a port, add the line {lines} under x-stackd.public_ports (after a launch, in compose.stackd.yaml)",
        kind=CLOSED_PORTS,
    )


def _replaced_by_routes(view: View, name: str) -> set[tuple[str, int]]:
    service = view.service_named(name)
    if service is None or not (routed := routed_targets(view, service.submitted)):
        return set()
    return {("tcp", port) for port in (*routed, _HTTPS_PORT)}
