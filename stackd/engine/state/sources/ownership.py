"""Ownership of secrets, volumes and host names by GitOps sources. It is derived from the state.

All manually deployed stacks and services count as one source, named "", because any deployer may change all of them.

- A secret belongs to the source of the stack that defines it. Manually created secrets are shared.
- A volume belongs to the sources whose services mount it. An unused name `STACK_...` belongs to the source of that stack,
  and the data of a removed service stays with its source (`Volume.left_by`, which is the only stored part).
- A host name, with all its paths, belongs to the sources whose services route it. A wildcard covers the names right below it.
- A network is shared: only one stack can define it (`admit.commands.services.stack_objects`), and others join it with
  `external: true`.

Admission (`admit.policy.isolation`) refuses new claims on what another source owns, so the first claim stays.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from stackd.engine.state.model import Secret, Service
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.values import ACTIVE, PAUSED
from stackd.engine.state.view import View
from stackd.spec.stack import MountType, Route

_SERVICE_FIELD = re.compile(r"\{\{\s*\.(Service\.Name|Service\.ID|Task\.Name)\s*\}\}")
_SLOT = re.compile(r"\{\{\s*\.Task\.Slot\s*\}\}")
_TASK_ID = re.compile(r"\{\{\s*\.Task\.ID\s*\}\}")


class VolumeClaim(NamedTuple):
    """The use of a named volume by a service, for deciding which GitOps source owns the volume. `name` may contain template
    expressions that only a node can expand.
    """

    name: str
    target: str
    service: str
    stack: str


class RouteClaim(NamedTuple):
    """The use of an HTTP host name and path by a service, declared with `x-stackd.route` or with labels for another proxy, such
    as Traefik.
    """

    route: Route
    by_label: bool
    service: str
    stack: str

    @property
    def key(self) -> tuple[str, str, str]:
        return self.service, self.route.host, self.route.path


def source_of(view: View, stack: str) -> str:
    """Return the GitOps source that owns a stack, or "" if none does."""
    row = view.stacks.get(stack)
    return row.owner.source if row is not None else ""


def environment_of(view: View, stack: str) -> tuple[str, str]:
    """Return the name of the environment (such as staging) that a stack was deployed for, and the suffix appended to the
    stack's name. Either may be "".
    """
    row = view.stacks.get(stack)
    return (row.environment, row.suffix) if row is not None else ("", "")


def is_preview(view: View, stack: str) -> bool:
    """Return True if a stack exists and is a preview, that is, a temporary copy of another stack."""
    row = view.stacks.get(stack)
    return row is not None and row.preview is not None


def describe_source(source: str) -> str:
    """Return a GitOps source's name as a phrase for messages."""
    return f'source "{source}"' if source else "a manual deployment"


def is_foreign_secret(view: View, source: str, secret: Secret) -> bool:
    """Return True if the secret was defined by a stack of a GitOps source other than `source`."""
    return bool(secret.stack) and source_of(view, secret.stack) != source


def secrets_of_settings(view: View) -> dict[str, tuple[str, ...]]:
    """Return the cluster's settings that use each secret, by the secret's name. They are named as in the cluster file."""
    if view.cluster is None:
        return {}
    uses: dict[str, tuple[str, ...]] = dict.fromkeys(view.cluster.notify, ("notify",))
    acme = view.cluster.acme
    if acme is not None and acme.dns_secret:
        uses[acme.dns_secret] = (*uses.get(acme.dns_secret, ()), "acme.dns_secret")
    return uses


def is_cluster_credential(view: View, name: str) -> bool:
    """Return True if the cluster's settings use the secret `name`, and no stack has brought it."""
    if name not in secrets_of_settings(view):
        return False
    return (secret := view.secrets.get(name)) is None or not secret.stack


def are_in_other_environments(view: View, first: str, second: str) -> bool:
    """Return True if two stacks have different environments, or are one stack with different suffixes.

    Any other stack without an environment, such as a maintenance page, may be meant for all of them.
    """
    one, other = view.stacks.get(first), view.stacks.get(second)
    if one is None or other is None or first == second or (one.preview and other.preview):
        return False
    if one.environment and other.environment:
        return one.environment != other.environment
    return one.name.removesuffix(one.suffix) == other.name.removesuffix(other.suffix)


def namesake_stack(view: View, claim: VolumeClaim) -> str:
    """Return the stack whose name is the prefix of a volume's name, preferring the stack that mounts it, or "" if there is
    none.
    """
    if claim.stack and claim.name.startswith(f"{claim.stack}_"):
        return claim.stack
    prefixes = (claim.name[:at] for at in reversed(range(len(claim.name))) if claim.name[at] == "_")
    return next((prefix for prefix in prefixes if prefix in view.stacks), "")


def versions_of(view: View, service: Service) -> list[Service]:
    """Return the versions that a service runs or may switch to without a new command: the current one, a queued update and,
    during an unfinished update, the one that it would roll back to.
    """
    versions = [service] if service.next is None else [service, service.submitted]
    rollout, previous = view.rollouts.get(service.id), service.previous
    if previous is not None and rollout is not None and rollout.state in ACTIVE | PAUSED:
        versions.append(msgspec.structs.replace(service, spec=previous.spec, settings=previous.settings))
    return versions


def route_claims(view: View, service: Service) -> list[RouteClaim]:
    """Return the HTTP host names and paths that one version of a service is routed on."""
    return [RouteClaim(route, not service.settings.routes, service.name, service.stack) for route in routes_of(view, service)]


def volume_claims(view: View, service: Service) -> list[VolumeClaim]:
    """Return the named volumes that one version of a service mounts, except those that are new for each task."""
    row = view.specs.get(service.spec)
    claims = []
    for mount in row.spec.container.mounts if row is not None else ():
        name = expand_volume_name(mount.source, service.name, service.id)
        is_per_task = _TASK_ID.search(name) and "{{" not in _SLOT.sub("", _TASK_ID.sub("", name))
        if mount.type in (MountType.VOLUME, MountType.CLUSTER) and name and not is_per_task:
            claims.append(VolumeClaim(name, mount.target, service.name, service.stack))
    return claims


def expand_volume_name(template: str, service: str, service_id: str = "") -> str:
    """Return a volume name with the template fields filled in that depend only on its service. `service_id` is "" for a service
    that is yet to be created.
    """
    fields = {
        "Service.Name": service,
        "Service.ID": service_id or "{{.Service.ID}}",
        "Task.Name": f"{service}.{{{{.Task.ID}}}}",
    }
    return _SERVICE_FIELD.sub(lambda match: fields[match[1]], template)


def may_reach_volume(name: str, used: str) -> bool:
    """Return True if a new mount of the volume `name` could refer to the same volume as a service's existing mount `used`. Both
    names may be templates.

    A `used` template without a literal prefix matches only itself, because it would otherwise match every name.
    """
    return name == used or (not used.startswith("{{") and _may_be_equal(name, used))


def former_source(view: View, volume: str) -> str:
    """Return the existing GitOps source whose removed service left data in a volume, or ""."""
    copies = view.volumes.values() if "{{" in volume else view.copies_of(volume)
    left = (copy for copy in copies if copy.left_by and copy.since and may_reach_volume(volume, copy.name))
    return next((copy.left_by for copy in left if copy.left_by in view.sources), "")


_ServiceClaims = tuple[list[VolumeClaim], list[RouteClaim]]


def _claims_of(view: View, service: Service) -> _ServiceClaims:
    return volume_claims(view, service), route_claims(view, service)


def present_claims(view: View) -> Claims:
    """Return the claims of the current versions of all services. It is the same object as long as none of them changes."""
    known = view.memoized(_claims_of, {row.id: (row,) for row in view.services.values() if not row.removing})
    return view.memoized(_index_claims, {"": (tuple(known.values()),)})[""]


def _index_claims(view: View, known: Iterable[_ServiceClaims]) -> Claims:
    return Claims(view, known=known)


class Claims:
    """An index of the named volumes and HTTP host names that the given services use, for finding conflicts between stacks."""

    def __init__(self, view: View, services: Iterable[Service] = (), *, known: Iterable[_ServiceClaims] = ()) -> None:
        self._volumes: defaultdict[str, list[VolumeClaim]] = defaultdict(list)
        self._hosts: defaultdict[str, list[RouteClaim]] = defaultdict(list)
        self._below: defaultdict[str, list[RouteClaim]] = defaultdict(list)
        """The services' HTTP routes, keyed by the wildcard name (`*.example.com`) that covers their host name."""
        for volumes, routes in (*known, *(_claims_of(view, service) for service in services)):
            for volume in volumes:
                self._volumes[volume.name].append(volume)
            for claim in routes:
                self._hosts[claim.route.host].append(claim)
                self._below[_wildcard(claim.route.host)].append(claim)
        # A template without a fixed beginning could be any name, and would block the volumes of all other sources.
        self._templates = [name for name in self._volumes if name.find("{{") > 0]

    def on_volume(self, name: str) -> Iterator[VolumeClaim]:
        """Yield the services' uses of volumes whose name or name template may match the volume `name`."""
        for other in self._volumes if "{{" in name else (name, *self._templates):
            if _may_be_equal(name, other):
                yield from self._volumes.get(other, ())

    def overlaps(self) -> Iterator[tuple[set[str], set[str]]]:
        """Yield, for each volume and host name, the stacks that use it, and the stacks whose claims overlap it."""
        for name, volumes in self._volumes.items():
            yield {claim.stack for claim in volumes}, {claim.stack for claim in self.on_volume(name)}
        for host, routes in self._hosts.items():
            yield {claim.stack for claim in routes}, {claim.stack for claim in self.on_host(host)}

    def on_route(self, route: Route) -> list[RouteClaim]:
        """Return the services' HTTP routes that have exactly the host name and path of `route`."""
        return [claim for claim in self._hosts.get(route.host, ()) if claim.route.path == route.path]

    def on_host(self, host: str) -> list[RouteClaim]:
        """Return the services' HTTP routes whose host name overlaps the given one: the same name, a wildcard that matches it,
        or, for a wildcard, the names that it matches.
        """
        wildcard = _wildcard(host)
        if host == wildcard:
            return list(self._below.get(host, ()))
        return [*self._hosts.get(host, ()), *self._hosts.get(wildcard, ())]

    def serving(self, route: Route) -> list[RouteClaim]:
        """Return the services' HTTP routes that receive the requests for `route`: the most specific ones that cover it."""
        for host in (route.host, _wildcard(route.host)):
            covering = [claim for claim in self._hosts.get(host, ()) if _is_below(route.path, claim.route.path)]
            if covering:
                longest = max(len(claim.route.path) for claim in covering)
                return [claim for claim in covering if len(claim.route.path) == longest]
        return []


def _wildcard(host: str) -> str:
    return f"*.{host.partition('.')[2]}"


def _is_below(path: str, prefix: str) -> bool:
    return f"{path}/".startswith(f"{prefix.rstrip('/')}/")


def _may_be_equal(one: str, other: str) -> bool:
    """Return True if two volume names may refer to the same volume. Either may be a template, in which case only its fixed
    beginning and end are compared.
    """
    if "{{" not in one:
        one, other = other, one
    if "{{" not in one:
        return one == other
    head, tail = _fixed_ends(one)
    if "{{" not in other:
        lacks_slot = _SLOT.match(one, len(head)) and not other[len(head) :][:1].isdecimal()
        return other.startswith(head) and other.endswith(tail) and not lacks_slot
    other_head, other_tail = _fixed_ends(other)
    return (head.startswith(other_head) or other_head.startswith(head)) and (
        tail.endswith(other_tail) or other_tail.endswith(tail)
    )


def _fixed_ends(template: str) -> tuple[str, str]:
    """Return the fixed text before a Go template's first `{{` and after its last `}}`, without the whitespace that `{{-` and
    `-}}` can trim.
    """
    return template.partition("{{")[0].strip(), template.rpartition("}}")[2].strip()
