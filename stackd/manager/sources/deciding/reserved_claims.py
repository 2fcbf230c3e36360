"""Keeps an environment from taking what the same commit gives to a later one.

Admission protects whichever stack runs first. With promotion that is always staging, so the files have to be compared.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from stackd.engine.admit.inputs import Violation
from stackd.engine.state.model import Source
from stackd.engine.state.view import View
from stackd.gitops.conflicts.environment_claims import HINTS, PREVIEW, SHARED, ClaimKind, claims_in, claims_of
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.end_to_end_stacks import without_skipped
from stackd.manager.core.interfaces import OffLoop
from stackd.spec.named_environment import NamedEnvironment


async def reserved_claims(
    view: View, name: str, snapshot: SourceSnapshot, changed: Container[str], off_loop: OffLoop
) -> list[Violation]:
    """Return what the `changed` stacks of a source would newly take from later environments."""
    source = view.sources.get(name)
    if source is not None and source.preview_of is not None:
        return []  # admission confines it to its own names
    later = list(_later_environments(view, source, snapshot)) if source is not None and source.environment else []
    if not later or snapshot.stacks_of is None:
        return []
    stacks = [one for one in snapshot.stacks if one.spec.name in changed]
    running = (row.submitted for stack in stacks for row in view.services_of_stack(stack.spec.name) if not row.removing)
    specs = ((row, spec.spec) for row in running if (spec := view.specs.get(row.spec)) is not None)
    held = {(claim.what, claim.part) for row, spec in specs for claim in claims_of(row.name, spec, row.settings)}
    new = [
        (stack.spec.name, claim)
        for stack, claim in claims_in(stacks)
        if (claim.what, claim.part) not in held and claim.name not in stack.spec.external_volumes
    ]
    violations = []
    for environment, kinds in later if new else ():
        theirs = claims_in(await off_loop(without_skipped(snapshot.stacks_of, snapshot), environment))
        reserved = {
            (one.what, one.part) for stack, one in theirs if one.kind in kinds and one.name not in stack.spec.external_volumes
        }
        for stack, claim in new:
            if (claim.what, claim.part) in reserved:
                owner = f"the environment {environment.name}" if environment.name else "the source without an environment"
                message = f"stack {stack} would take {claim.what} from {owner}"
                violations.append(Violation(code=SHARED, message=message, hint=HINTS[claim.kind], stack=stack, key=claim.key))
    return violations


def _later_environments(
    view: View, source: Source, snapshot: SourceSnapshot
) -> Iterator[tuple[NamedEnvironment, Container[ClaimKind]]]:
    """Yield the environments that come after a source's own, each with the kinds of claims that are reserved for it.

    A suffix announces a second source. Until that is added, only host names are reserved, which no other cluster can share.
    """
    listed = list(snapshot.settings.environments)
    listed_later = listed[listed.index(source.environment) + 1 :] if source.environment in listed else []
    others = [
        one
        for one in view.sources.values()
        if one.path == source.path
        and one.name != source.name
        and one.preview_of is None
        and (one.location == source.location or _follows(view, one, source))
    ]
    for other in others:
        is_later = not other.suffix if bool(source.suffix) != bool(other.suffix) else other.environment in listed_later
        if _follows(view, other, source) or (is_later and not _follows(view, source, other)):
            yield NamedEnvironment(other.environment, other.suffix), set(ClaimKind)
    if source.suffix and not others:
        yield from ((NamedEnvironment(name), {ClaimKind.HOST}) for name in listed_later if name != PREVIEW)


def _follows(view: View, source: Source, other: Source) -> bool:
    """Return True if commits are promoted from `other` to `source`, directly or not. Admission refuses cycles."""
    before = view.sources.get(source.after)
    return before is not None and (before.name == other.name or _follows(view, before, other))
