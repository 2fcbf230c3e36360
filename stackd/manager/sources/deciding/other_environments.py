"""Finds the stacks that a commit changes only in other environments. They decide its result, and not the whole source."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.engine.state.model import Source
from stackd.engine.state.sources.stack_promotion import newest_commit
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot, StacksOf
from stackd.manager.core.interfaces import OffLoop
from stackd.spec.named_environment import NamedEnvironment


async def concerned_stacks(view: View, name: str, snapshot: SourceSnapshot, off_loop: OffLoop) -> tuple[str, ...]:
    """Return the stacks of a source that differ from its previous commit in another environment.

    Return none if the mirror no longer has that commit.
    """
    source = view.sources.get(name)
    if source is None or source.preview_of is not None or snapshot.stacks_of is None or snapshot.stacks_at is None:
        return ()
    environments = _other_environments(view, source, snapshot)
    if not environments or (previous := newest_commit(view, name)) is None:
        return ()
    if previous.label == snapshot.label:
        return previous.concerns
    # A commit whose changes all wait has no revision. Its stacks must not decide the result of the next commit.
    status = view.source_statuses.get(name)
    last_seen = previous.label
    if status is not None and status.seen not in ("", snapshot.label):
        last_seen = status.seen
    earlier = await snapshot.stacks_at(last_seen)
    if earlier is None:
        return ()
    concerned: set[str] = set()
    for environment in environments:
        changed = await off_loop(_changed_stacks, earlier, snapshot.stacks_of, environment)
        concerned.update(stack.removesuffix(environment.suffix) + source.suffix for stack in changed)
    return tuple(sorted(concerned.intersection(snapshot.stack_names())))


def _other_environments(view: View, source: Source, snapshot: SourceSnapshot) -> list[NamedEnvironment]:
    """Return the environments that the repository lists or that its other sources select."""
    found = {name: NamedEnvironment(name) for name in snapshot.settings.environments}
    for other in view.sources.values():
        if other.preview_of is None and (other.location, other.path) == (source.location, source.path):
            found[other.environment] = NamedEnvironment(other.environment, other.suffix)
    del found[source.environment]
    return list(found.values())


def _changed_stacks(earlier: StacksOf, present: StacksOf, environment: NamedEnvironment) -> set[str]:
    try:
        before = {stack.spec.name: stack.spec for stack in earlier(environment)}
    except StackdError as error:
        if error.code != "source.unreadable":
            raise
        return set()  # the source has moved to a directory that the earlier commit lacks
    after = {stack.spec.name: stack.spec for stack in present(environment)}
    return {name for name in before | after if before.get(name) != after.get(name)}
