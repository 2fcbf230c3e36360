"""Warns when a release brings back an image or value that a person has rolled back. No I/O.

A hold keeps out one whole definition, so any other change of the stack deploys the rejected part too. A warning names keys
and no values, because it may be posted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from stackd.api.views import WarningView
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Secret, Service
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import last_served_stack
from stackd.engine.state.releases.records import content_of
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View
from stackd.manager.views.releases.notices import returned_code_warning
from stackd.spec.diff.changes import as_json, file_key

KEYS_SHOWN = 5


class _Value(NamedTuple):
    service: str
    key: str
    text: str


def rejected_value_warnings(view: View, stacks: Iterable[str], commit: str) -> Iterator[WarningView]:
    """Yield a warning for each rollback that the releases of `commit` undo in one of `stacks`, in whole or in part."""
    for stack in sorted(stacks):
        history = view.stored_releases(stack)
        own = [place for place, release in enumerate(history) if release.label == commit and not release.restores]
        if own:
            yield from _warnings_of_last(view, history[: own[-1] + 1])


def _warnings_of_last(view: View, history: Sequence[Release]) -> Iterator[WarningView]:
    *earlier, release = history
    rebuilt: tuple[str, ...] = ()
    if release.returned_code is not None:
        rebuilt = release.returned_code.services
        yield returned_code_warning(release, release.returned_code)
    for place, (rejected, rollback) in enumerate(pairwise(earlier), 1):
        if not rollback.restores or rollback.principal == SYSTEM or rejected.number != rollback.number - 1:
            continue
        if rollback.manifest not in view.manifests:
            continue
        returned = _values(view, rejected) & _values(view, release)
        for since in earlier[place:]:  # the rollback kept these, or they have returned before
            returned -= _values(view, since)
        returned = {value for value in returned if value.key != "image" or value.service not in rebuilt}
        if returned:
            message = f"{release.stack} gets back what was rolled back in release {rejected.number}: {_describe(returned)}"
            hint = f"if that is not intended, undo that change in the files too; `stackd history {release.stack}` lists it"
            yield WarningView(message=message, hint=hint)


def returned_secrets(view: View, history: Sequence[Release]) -> list[Secret]:
    """Return the secrets that the last release gave to its failed service with a value which had been rolled back.

    A rollback of services doesn't restore a secret, and neither does a revert change git, so the next release tries it again.
    """
    failed = history[-1]
    if failed.cause is None or (service := view.service_named(failed.cause.service)) is None:
        return []
    names = {*_returned_by_files(view, history, service.name), *_returned_by_hand(view, failed, service)}
    return list(filter(None, map(view.secrets.get, sorted(names))))


def _returned_by_files(view: View, history: Sequence[Release], name: str) -> Iterator[str]:
    """Yield the secrets that differ from those which have worked, and were the same in an earlier failure."""
    served = _secrets_of(view, last_served_stack(view, history), name)
    earlier = [_secrets_of(view, content_of(view, release.manifest), name) for release in history[:-1] if release.cause]
    for secret, digest in _secrets_of(view, content_of(view, history[-1].manifest), name).items():
        if served.get(secret, digest) != digest and any(digests.get(secret) == digest for digests in earlier):
            yield secret


def _returned_by_hand(view: View, failed: Release, service: Service) -> Iterator[str]:
    """Yield the secrets that `secret update` had changed before a release, while a task still ran with the earlier value."""
    for task in view.each_task_of_service(service.id):
        has_met_release = is_live(task) or view.status_of(task.id).at >= failed.created_at
        if task.created_at >= failed.created_at or not has_met_release:
            continue
        for ref in spec_of(view, task.spec).container.secrets:
            secret = view.secrets.get(ref.source)
            if secret is None or secret.stack or secret.digest == ref.digest:
                continue
            if secret.updated_at < failed.created_at:
                yield secret.name


def _secrets_of(view: View, stack: StackManifest | None, name: str) -> dict[str, str]:
    """Return the digest of each secret that a stack's definition gives to the named service."""
    if stack is None:
        return {}
    specs = (view.specs.get(service.spec) for service in stack.services if f"{stack.name}_{service.name}" == name)
    return {ref.source: ref.digest for stored in filter(None, specs) for ref in stored.spec.container.secrets}


def _describe(values: Iterable[_Value]) -> str:
    keys = sorted({f"{value.key} of {value.service}" for value in values})
    if len(keys) > KEYS_SHOWN:
        return f"{', '.join(keys[:KEYS_SHOWN])} and {len(keys) - KEYS_SHOWN} more"
    return ", ".join(keys)


def _values(view: View, release: Release) -> set[_Value]:
    manifest = view.manifests.get(release.manifest)
    if manifest is None:
        return set()
    values: set[_Value] = set()
    for service in manifest.stack.services:
        fields = as_json(service.settings)
        if (stored := view.specs.get(service.spec)) is not None:
            fields |= as_json(stored.spec)
        values.update(_Value(service.name, key, text) for key, text in _leaves("", fields))
    return values


def _leaves(field: str, value: Any) -> Iterator[tuple[str, str]]:
    """Yield the key and text of each value. A variable, port, mount or file counts by itself, and a command as a whole."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _leaves(f"{field}.{name}".removeprefix("."), inner)
    elif field == "container.env":
        for variable in value:
            yield f"environment.{variable.partition('=')[0]}", variable
    elif field == "container.digest" or field.startswith("container.local_ids"):
        yield "image", str(value)
    elif isinstance(value, list) and all(isinstance(entry, dict) for entry in value):
        for entry in value:
            yield file_key(field), repr(entry)
    else:
        yield file_key(field), repr(value)
