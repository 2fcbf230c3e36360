"""Finds the stacks that must be reverted together whatever their `revert_group` says (design/releases). No I/O.

If a deployment moves a port from `shop` to `blog`, the old `shop` can't return beside the new `blog`. And if only `blog`
returned, nothing would serve the port.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Set

from stackd.base.ids import SpecDigest
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.sources.stack_groups import split_by_group
from stackd.engine.state.view import View
from stackd.engine.state.volumes.service_data import Data
from stackd.gitops.conflicts.environment_claims import ClaimKind, claims_of
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.stack import ExternalKind, ServiceSettings, TaskSpec

_DIRECTORY = f"the {ClaimKind.DIRECTORY} "


def find_moves(
    view: View, prepared: PreparedStacks, changed: Collection[str], removed: Collection[str] = ()
) -> tuple[tuple[str, ...], ...]:
    """Return each set of `changed` and `removed` stacks between which data, a host name or a port moves, or that share a
    config or secret with new content.
    """
    unstored = {row.digest: row for row in prepared.specs}
    wanted = {stack.name: set(_wanted_claims(view, stack, unstored)) for stack in prepared.manifests if stack.name in changed}
    givers: defaultdict[str, set[str]] = defaultdict(set)
    takers: defaultdict[str, set[str]] = defaultdict(set)
    for stack in (*wanted, *removed):
        before = set(_present_claims(view, stack))
        after = wanted.get(stack, set())
        for claim in before - after:
            givers[claim].add(stack)
        for claim in after - before:
            takers[claim].add(stack)
    given = [(claim, Data.named(view, claim.removeprefix(_DIRECTORY))) for claim in givers if claim.startswith(_DIRECTORY)]
    for claim in [claim for claim in takers if claim.startswith(_DIRECTORY)]:
        taken = Data.named(view, claim.removeprefix(_DIRECTORY))
        for overlapping in (name for name, data in given if data.overlaps(taken)):
            takers[overlapping] |= takers[claim]
    for manifest in prepared.manifests:
        if manifest.name not in changed:
            continue
        for claim in _renewed_files(view, manifest):
            givers[claim].add(manifest.name)
        for external in manifest.externals:
            takers[f"{external.kind} {external.name}"].add(manifest.name)
    return tuple(sorted({tuple(sorted(givers[claim] | takers[claim])) for claim in givers.keys() & takers.keys()}))


def find_renames(view: View, pushes: Mapping[str, str], removed: Set[str]) -> Iterator[tuple[str, ...]]:
    """Yield the stacks that one push removes and adds. They may be one application, which a revert must not leave absent."""
    added = {stack for stack in pushes if stack not in view.stacks}
    for stacks in split_by_group(pushes, added | removed):
        if not (added.isdisjoint(stacks) or removed.isdisjoint(stacks)):
            yield stacks


def _renewed_files(view: View, stack: StackManifest) -> Iterator[str]:
    for file in stack.configs:
        if (config := view.configs.get(file.name)) is not None and config.digest != file.digest:
            yield f"{ExternalKind.CONFIG} {file.name}"
    for file in stack.secrets:
        if (secret := view.secrets.get(file.name)) is not None and secret.digest != file.digest:
            yield f"{ExternalKind.SECRET} {file.name}"


def _present_claims(view: View, stack: str) -> Iterator[str]:
    for service in view.services_of_stack(stack):
        if not service.removing and (row := view.specs.get(service.submitted.spec)) is not None:
            yield from _claims(service.name, row.spec, service.submitted.settings)


def _wanted_claims(view: View, stack: StackManifest, unstored: Mapping[SpecDigest, SpecRow]) -> Iterator[str]:
    for service in stack.services:
        if (row := unstored.get(service.spec) or view.specs.get(service.spec)) is not None:
            yield from _claims(view.full_service_name(stack.name, service.name), row.spec, service.settings)


def _claims(service: str, spec: TaskSpec, settings: ServiceSettings) -> Iterator[str]:
    for claim in claims_of(service, spec, settings):
        yield claim.what
        if claim.kind is ClaimKind.HOST:  # a single path can move too
            yield f"{claim.what} {claim.part}"
