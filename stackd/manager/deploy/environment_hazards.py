"""Finds the changes with which one environment would reach another's networks, configs, secrets or keys. No I/O."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.definitions import is_same_settings, is_same_spec
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.values import StackKeys
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.deploy.present_versions import PresentVersions
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.views.environment_names import EnvironmentNames, Origin
from stackd.manager.views.hazards.other_environments import find_crossings
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_advice import INHERITED, EncryptedUse, encrypted_uses
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.hazards import Hazard
from stackd.spec.load import LoadedStack
from stackd.spec.named_environment import NO_ENVIRONMENT, PRODUCTION_NAMES, NamedEnvironment
from stackd.spec.names import scoped
from stackd.spec.stack import StackSpec

Inheritance = Mapping[str, Sequence[EncryptedUse]]
"""The values of a `.env.enc` that each stack would begin to get."""


def crossing_hazards(
    view: View, origin: Origin, stacks: Sequence[StackSpec], change: PreparedStacks, notes: Iterable[StackKeys]
) -> dict[str, list[Hazard]]:
    """Return the hazards of the `stacks` that `change` alters while they use another environment's objects.

    Unlike other hazards, an old one stops the change too: staging may have written to production ever since.
    """
    if not (origin.suffix or origin.is_preview):
        return {}
    names = EnvironmentNames(view, origin, stacks)
    shared = {stack.name: stack.shared_names or () for stack in stacks}
    specs = {row.digest: row for row in change.specs}
    gaining = {service for keys in notes for service in keys.gaining}
    hazards = {}
    for manifest in change.manifests:
        found = list(find_crossings(view, origin, names, manifest.externals, shared[manifest.name]))
        if found and not _is_deployed(view, manifest, specs, gaining):
            hazards[manifest.name] = found
    return hazards


def _is_deployed(view: View, manifest: StackManifest, specs: Mapping[SpecDigest, SpecRow], gaining: set[str]) -> bool:
    """Return True if a stack is its current release, apart from resolved tags and the defaults that services are `gaining`."""
    release = current_manifest(view, manifest.name)
    if release is None or replace(release, services=(), owner=manifest.owner) != replace(manifest, services=()):
        return False
    if [service.name for service in release.services] != [service.name for service in manifest.services]:
        return False
    for before, after in zip(release.services, manifest.services, strict=True):
        old = view.specs.get(before.spec)
        new = specs.get(after.spec) or view.specs.get(after.spec)
        if old is None or new is None or not is_same_spec(old.spec, new.spec):
            return False
        if not (is_same_settings(before.settings, after.settings) or scoped(manifest.name, after.name) in gaining):
            return False
    return True


def new_inheritance(view: View, snapshot: SourceSnapshot) -> Inheritance:
    """Return the values of `.env.enc` that the stacks of a source with a suffix would get, and don't have yet."""
    suffix = snapshot.settings.environment.suffix
    if not suffix or suffix.lstrip("-_") in PRODUCTION_NAMES:
        return {}
    return {stack.spec.name: uses for stack in snapshot.stacks if (uses := list(_new_uses(view, stack)))}


def _new_uses(view: View, stack: LoadedStack) -> Iterator[EncryptedUse]:
    uses = [use for use in stack.inherited if posixpath.basename(use.path) == VARIABLES_FILE + ENCRYPTED_SUFFIX]
    if not uses:
        return
    versions = PresentVersions(view, stack.spec.name).definitions()
    containers = [service.task.container for version in versions for service in version.services]
    targets = {file.target for container in containers for file in container.secrets}
    entries = {"", *(entry for container in containers for entry in container.env)}
    yield from (use for use in uses if use.target not in targets or use.entry not in entries)


def production_of(view: View, source: str, snapshot: SourceSnapshot) -> NamedEnvironment:
    """Return the environment that the files of a source call production, or that runs them without a suffix."""
    if listed := sorted(PRODUCTION_NAMES.intersection(snapshot.settings.environments)):
        return NamedEnvironment(listed[-1])
    origin = Origin.of_source(view, source, "")
    for other in view.sources.values():
        is_original = not other.suffix or other.environment in PRODUCTION_NAMES
        if is_original and other.preview_of is None and origin.has_files_of(Origin.of_source(view, other.name, "")):
            return NamedEnvironment(other.environment)
    return NO_ENVIRONMENT


def inheritance_hazards(
    inheritance: Inheritance, snapshot: SourceSnapshot, production: NamedEnvironment
) -> dict[str, list[Hazard]]:
    """Return a hazard for each file from which a stack would get the same values as `production`. Blocks."""
    environment = snapshot.settings.environment
    originals = snapshot.stacks_of(production) if snapshot.stacks_of is not None else ()
    live = {(use.path, use.name) for stack in originals for use in encrypted_uses(stack.spec)}
    loaded = {stack.spec.name + environment.suffix for stack in originals}
    hazards: dict[str, list[Hazard]] = {}
    for stack in snapshot.stacks:
        # If production's version can't be read, nothing shows that it has other values.
        uses = [
            use for use in inheritance.get(stack.spec.name, ()) if stack.spec.name not in loaded or (use.path, use.name) in live
        ]
        for path in sorted({use.path for use in uses}):
            names = sorted({use.name for use in uses if use.path == path})
            hazards.setdefault(stack.spec.name, []).append(_inheritance_hazard(stack, path, names, environment))
    return hazards


def _inheritance_hazard(stack: LoadedStack, path: str, names: Sequence[str], environment: NamedEnvironment) -> Hazard:
    own = "give the source an `--environment`, and that its own values"
    if environment.name and environment.name not in PRODUCTION_NAMES:
        file = posixpath.join(posixpath.dirname(stack.file), environment.variables_file + ENCRYPTED_SUFFIX)
        own = f"set its own values with `stackd secret edit {file}` (for an `env_file`, name that file in the overlay)"
    accepted = ", ".join(sorted({*stack.accepted_inheritance, *names}))
    return Hazard(
        code=INHERITED,
        subject=path,
        message=f"it would get production's encrypted values from {path}: {', '.join(names)}",
        choices=(own, f"if both may have them, write `x-stackd: {{inherits: [{accepted}]}}`"),
    )
