"""Warnings about volumes, host names and secrets that stacks from different git repositories share
(`engine.state.sources.ownership`). Read-only.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from weakref import WeakKeyDictionary

from stackd.api.views import WarningView
from stackd.engine.state.sources.ownership import (
    Claims,
    are_in_other_environments,
    describe_source,
    is_foreign_secret,
    present_claims,
    route_claims,
    source_of,
    volume_claims,
)
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.view import View

_HINT = "if that is not intended, give each source its own volumes and host names"

_claims: WeakKeyDictionary[View, tuple[int, Claims]] = WeakKeyDictionary()
"""Cache of which services use each volume and ingress host name. It is rebuilt when the cluster state changes, so that listing
all stacks scans the services only once.
"""


def sharing_stacks(view: View) -> set[str]:
    """Return the stacks for which `sharing_warnings` may have a warning."""
    origins = {stack.name: (stack.owner.source, stack.environment, stack.suffix) for stack in view.stacks.values()}
    return view.memoized(_sharing_stacks, {"": (_index(view), origins)})[""]


def _sharing_stacks(_view: View, claims: Claims, origins: Mapping[str, object]) -> set[str]:
    return {stack for users, rivals in claims.overlaps() if len(set(map(origins.get, users | rivals))) > 1 for stack in users}


def sharing_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """Yield a warning for each volume and host name that a service of the stack shares with a service from another git
    source or environment.
    """
    yield from _environment_warnings(view, stack)
    source = source_of(view, stack)
    for service in view.services_of_stack(stack) if view.sources else ():
        if service.removing:
            continue
        volumes = {one.name: None for one in volume_claims(view, service)}
        hosts = {one.route.host: None for one in route_claims(view, service)}
        shared = [
            *((f'volume "{name}"', [(one.service, one.stack) for one in _index(view).on_volume(name)]) for name in volumes),
            *((f'host name "{host}"', [(one.service, one.stack) for one in _index(view).on_host(host)]) for host in hosts),
        ]
        for what, users in shared:
            if others := [(name, owner) for name, its in users if (owner := source_of(view, its)) != source]:
                name, owner = min(others)
                yield WarningView(
                    message=f"{service.name} shares the {what} with {name} of {describe_source(owner)}", hint=_HINT
                )


def _environment_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """Yield a warning for each host name that is shared between environments, unless their sources differ too."""
    if (own := view.stacks.get(stack)) is None or not (own.environment or own.suffix):
        return  # the other stack has the warning, and this one's status stays memoized
    claims = (one for row in view.services_of_stack(stack) if not row.removing for one in route_claims(view, row))
    for host, service in {one.route.host: one.service for one in claims}.items():
        rivals = (one for one in _index(view).on_host(host) if are_in_other_environments(view, stack, one.stack))
        if rival := min((one.service for one in rivals if source_of(view, one.stack) == source_of(view, stack)), default=""):
            message = f'{service} shares the host name "{host}" with {rival} of another environment'
            yield WarningView(message=message, hint="give each environment its own host name")


def source_warnings(view: View, status: SourceStatus) -> tuple[str, ...]:
    """Return the warnings from the last poll of a git repository, plus one for each secret that its `.stackd.yaml` uses for
    notifications but that belongs to a stack from elsewhere.
    """
    names = {status.outlets.token, *(name for one in status.outlets.recipients for name in one.secrets)}
    secrets = (secret for name in sorted(names) if (secret := view.secrets.get(name)) is not None)
    return status.warnings + tuple(
        f'.stackd.yaml names the secret "{secret.name}" of the stack "{secret.stack}", which is not from this source'
        for secret in secrets
        if is_foreign_secret(view, status.name, secret)
    )


def _index(view: View) -> Claims:
    known = _claims.get(view)
    if known is None or known[0] != view.version:
        known = _claims[view] = view.version, present_claims(view)
    return known[1]
