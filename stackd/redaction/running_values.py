"""Finds the values of running services that a posted message must not quote."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from stackd.base.ids import COMMIT_DIGITS, BlobDigest
from stackd.base.masking import Mask, is_ordinary_word
from stackd.engine.state.model import Service
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.sources.ownership import source_of, volume_claims
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.redact import HIDDEN

MAX_SECRET_BYTES = 16 * 1024
"""Number of bytes of each secret that are searched for. A private key is smaller."""


def mask_of_stacks(view: View, stacks: Iterable[str], open_blob: Callable[[bytes, BlobDigest], bytes]) -> Mask:
    """Return a mask for messages about `stacks`. An error from a node or a program may quote anything that its task was given,
    in the current version of its service or in the previous one.
    """
    values: set[str] = set()
    secrets: set[BlobDigest] = set()
    public = {status.description.hostname for status in view.node_statuses.values()}
    stacks = list(stacks)
    public.update(name for stack in stacks for name in _names_of_stack(view, stack))
    for service in (service for stack in stacks for service in view.services_of_stack(stack)):
        public.update((service.name, service.stack), (route.host for route in routes_of(view, service)))
        public.update(claim.name for claim in volume_claims(view, service))
        earlier = service.previous.settings.labels if service.previous else ()
        values.update(value for _, value in (*service.settings.labels, *service.submitted.settings.labels, *earlier))
        for spec in _specs_of(view, service):
            values.update(_values_of(spec))
            secrets.update(one.digest for one in spec.container.secrets)
    values = {value for value in values if not is_ordinary_word(value)}
    for blob in filter(None, map(view.blobs.get, secrets)):
        data = open_blob(blob.data, blob.digest) if blob.sealed else blob.data
        values.add(data[:MAX_SECRET_BYTES].decode(errors="replace").strip())
    return Mask(dict.fromkeys(values, HIDDEN), public)


def _names_of_stack(view: View, stack: str) -> Iterator[str]:
    """Yield the names that messages and their commands use for a stack, its source and its commits."""
    yield stack
    yield from (release.label[:COMMIT_DIGITS] for release in view.stored_releases(stack))
    if (row := view.stacks.get(stack)) is not None:
        yield row.owner.file
    if (source := view.sources.get(source_of(view, stack))) is not None:
        yield from (source.name, source.environment, source.after)
        if (status := view.source_statuses.get(source.name)) is not None:
            yield status.seen[:COMMIT_DIGITS]


def _specs_of(view: View, service: Service) -> list[TaskSpec]:
    digests = {service.spec, service.submitted.spec, *(task.spec for task in view.tasks_of_service(service.id))}
    digests |= {service.previous.spec} if service.previous else set()
    return [row.spec for row in map(view.specs.get, digests) if row is not None]


def _values_of(spec: TaskSpec) -> Iterator[str]:
    container = spec.container
    yield from (variable.partition("=")[2] for variable in container.env)
    yield from (*(container.entrypoint or ()), *(container.command or ()))[1:]
    yield from container.healthcheck.test[1:] if container.healthcheck else ()
    options = [one.driver_options for one in container.mounts] + [one.driver_options for one in spec.networks]
    for pairs in (container.labels, container.annotations, spec.log.options if spec.log else (), *options):
        yield from (value for _, value in pairs)
