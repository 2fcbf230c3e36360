"""A commit as one source would deploy it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from stackd.base.errors import Problem
from stackd.engine.admit.inputs import Rejected
from stackd.engine.state.model.builds import Build
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.end_to_end_stacks import without_end_to_end_stacks
from stackd.manager.views.environment_names import Origin, in_own_environment
from stackd.spec.load import LoadedStack
from stackd.spec.stack import StackSpec


@dataclass(frozen=True)
class SourceCommit:
    """The stacks of `snapshot` name the images of their `builds`, as far as these exist. `unbuilt` has those stacks as read.

    The other fields keep an upgrade of stackd from deploying anything (`upgrade.effects`):

    - `unchanged`: the definitions that stand in for the new reading of files that nobody has changed.
    - `withheld`: the stacks to skip, because the previous release didn't deploy their change.
    - `refusal`: set if it refused this very commit.
    - `held_variables`: by stack, the variables whose new value needs a user's consent.
    """

    source: str
    snapshot: SourceSnapshot
    builds: tuple[Build, ...] = ()
    unbuilt: Mapping[str, LoadedStack] = field(default_factory=dict)
    unchanged: Mapping[str, StackManifest] = field(default_factory=dict)
    withheld: Mapping[str, Problem] = field(default_factory=dict)
    refusal: Rejected | None = None
    held_variables: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    @cached_property
    def stacks_as_read(self) -> Mapping[str, StackSpec]:
        """Return each stack without its built images, whose arrival is no change of the files."""
        return {stack.spec.name: self.unbuilt.get(stack.spec.name, stack).spec for stack in self.snapshot.stacks}


def deployable_part(view: View, source: str, snapshot: SourceSnapshot) -> SourceSnapshot:
    """Return a snapshot with the names of its environment, and without the end-to-end tests that the source doesn't run."""
    running = {stack.name: stack.owner.file for stack in view.stacks.values() if stack.owner.source == source}
    return with_environment_names(view, source, without_end_to_end_stacks(snapshot, running))


def with_environment_names(view: View, source: str, snapshot: SourceSnapshot) -> SourceSnapshot:
    environment = snapshot.settings.environment
    if not environment.suffix:
        return snapshot
    origin = Origin.of_source(view, source, environment.suffix, environment.name)
    specs = in_own_environment(view, origin, [stack.spec for stack in snapshot.stacks])
    stacks = (
        stack if spec is stack.spec else replace(stack, spec=spec) for stack, spec in zip(snapshot.stacks, specs, strict=True)
    )
    return replace(snapshot, stacks=tuple(stacks))
