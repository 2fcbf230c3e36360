"""Takes the stacks of a commit through the gate for hazards, with the facts that need git, a key or a node."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import Violation
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.sources.stack_promotion import newest_commit
from stackd.engine.state.view import View
from stackd.gitops.layout.needs import needed_by
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.deploy.encrypted_hazards import encrypted_hazards
from stackd.manager.deploy.environment_hazards import crossing_hazards, inheritance_hazards, new_inheritance, production_of
from stackd.manager.deploy.hazard_gate import NO_HAZARDS, HazardsByStack, merged, stops, violations_of
from stackd.manager.deploy.orphaned_volumes import changes_volumes, orphaned_volumes, replacement_hazards
from stackd.manager.deploy.possible_migrations import migration_hazards
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor
from stackd.manager.deploy.split_folders import split_folder_hazards
from stackd.manager.sources.builds.unbuilt_code import unbuilt_code_hazards
from stackd.manager.sources.deciding.stack_drafts import StackDrafts
from stackd.manager.views.environment_names import Origin
from stackd.manager.views.hazards.definitions import written_definition
from stackd.manager.views.hazards.finders import hazards_of
from stackd.spec.stack import StackSpec


@dataclass(frozen=True, slots=True)
class HazardStops:
    """Finds what stops the stacks of one commit. `view` has the commit's cluster file, which may settle a hazard."""

    view: View
    source: str
    snapshot: SourceSnapshot
    sealer: BlobSealer
    decryptor: SopsDecryptor
    paths: PathInspector | None
    off_loop: OffLoop

    async def find(self, drafts: StackDrafts, decrypted: Sequence[StackSpec], removed: Sequence[str]) -> list[Violation]:
        view = self.view
        if (origin := origin_of_source(view, self.source)) is not None:
            return await self._of_preview(origin.parent, drafts)
        conflicts = await self.paths.find_file_conflicts(drafts.gated) if self.paths is not None else NO_HAZARDS
        splits = split_folder_hazards(view, self.source, self.snapshot.stacks)
        of_environment = await self._of_environment(drafts)
        in_change = merged(conflicts, splits, of_environment, self._migrations(drafts), self._encrypted(drafts, decrypted))
        violations = stops(view, drafts.gated, drafts.ignored, self.snapshot.file_hazards, in_change, removed=removed)
        for stack, hazards in (await unbuilt_code_hazards(view, self.source, self.snapshot)).items():
            violations += violations_of(stack, hazards)
        if violations and changes_volumes(view, drafts.gated):
            # A stopped stack doesn't reach the check of its data in `decide`, but one more commit should settle everything.
            losses = replacement_hazards(orphaned_volumes(view, drafts.gated), self.source, ())
            for stack in sorted(losses.keys() & {violation.stack for violation in violations}):
                violations += violations_of(stack, losses[stack])
        return violations

    def _migrations(self, drafts: StackDrafts) -> HazardsByStack:
        needed = needed_by(self.snapshot.stack_names(), self.snapshot.settings)
        return migration_hazards(self.view, (stack.spec for stack in self.snapshot.stacks), drafts.gated, needed)

    async def _of_environment(self, drafts: StackDrafts) -> HazardsByStack:
        view, snapshot = self.view, self.snapshot
        environment = snapshot.settings.environment
        origin = Origin.of_source(view, self.source, environment.suffix, environment.name)
        stacks = [stack.spec for stack in (*snapshot.stacks, *snapshot.refused)]
        crossings = crossing_hazards(view, origin, stacks, drafts.gated, drafts.ignored)
        if not (inheritance := new_inheritance(view, snapshot)):
            return crossings
        production = production_of(view, self.source, snapshot)
        return merged(crossings, await self.off_loop(inheritance_hazards, inheritance, snapshot, production))

    def _encrypted(self, drafts: StackDrafts, decrypted: Sequence[StackSpec]) -> HazardsByStack:
        gated = {stack.name for stack in drafts.gated.manifests}
        written = {stack.spec.name: stack.spec for stack in self.snapshot.stacks}
        versions = ((written[stack.name], stack) for stack in decrypted if stack.name in gated)
        return encrypted_hazards(self.view, self.sealer, versions, self.decryptor, KeyUser(self.source))

    async def _of_preview(self, parent: str, drafts: StackDrafts) -> list[Violation]:
        """Return the stops for what a pull request introduces. If that can't be told, there are none."""
        in_files = self.snapshot.file_hazards
        if not stops(self.view, drafts.gated, drafts.ignored, in_files, NO_HAZARDS):
            return []  # spares reading a second commit
        inherited = await self._inherited_from(parent)
        if inherited is None:
            return []
        return stops(self.view, drafts.gated, drafts.ignored, in_files, NO_HAZARDS, inherited=inherited)

    async def _inherited_from(self, parent: str) -> HazardsByStack | None:
        """Return the hazards that the parent source's commit would have as this preview, or None if it can't be read."""
        snapshot = self.snapshot
        base = newest_commit(self.view, parent)
        if base is None or snapshot.stacks_at is None:
            return None
        try:
            read = await snapshot.stacks_at(base.label)
            if read is None and snapshot.open_earlier is not None:
                await snapshot.open_earlier(base.label)  # fetches it
                read = await snapshot.stacks_at(base.label)
            if read is None:
                return None
            stacks = await self.off_loop(read, snapshot.settings.environment)
        except StackdError:
            return None
        return {
            stack.spec.name: [*stack.hazards, *hazards_of(self.view, written_definition(stack.spec, self.source))]
            for stack in stacks
        }
