"""The commands that deploy and remove stacks."""

from __future__ import annotations

from typing import Annotated

from stackd.base.ids import ManifestDigest, RevisionId
from stackd.base.levels import since
from stackd.base.records import Record
from stackd.base.time import Duration
from stackd.engine.admit.inputs.cluster_file import ClusterChanges
from stackd.engine.state.environments import DeployEnvironment
from stackd.engine.state.manifest import StackManifest
from stackd.engine.state.model import Blob, SpecRow
from stackd.engine.state.values import Principal, StackKeys, UserRole, VolumeLocation
from stackd.spec.key_positions import KeyPosition


class StageContent(Record):
    """Command to upload task specs and config or secret data, by digest, before the deployment that needs them. Known ones are
    skipped. `stacks` are definitions for the history, if the deployment's own log entry has no room for them.
    """

    specs: tuple[SpecRow, ...] = ()
    blobs: tuple[Blob, ...] = ()
    stacks: tuple[StackManifest, ...] = ()


class DeployRevision(Record):
    """Command to deploy one version of a set of stacks (a revision), such as a git commit, atomically.

    - `prune`: stacks to remove because the git repository or directory no longer has them.
    - `adopt`: allow taking over stacks that were deployed from another source or manually.
    - `principal`, `role`: the caller, and the role in the caller's certificate.
    - `base_version`: identifies the cluster state that `stackd plan` saw, or 0 for any state.
    - `places`: the known file and line of each stack file key.
    - `back_from`: for a revert to an earlier revision, the commit being reverted. Syncing then pauses until there is a
      different commit.
    - `left`: stacks that changed in the source but are not deployed yet.
    - `reverts`: on failure, revert to the last converged revision. The source's settings can also enable this.
    - `alone`: each stack is new and has one standalone service with the stack's name.
    - `homes`: the nodes that already have the services' volume data.
    - `ignored_keys`: the Compose keys that stay ignored. A stack without an entry keeps its list.
    - `environment`: None leaves the stacks in their environments, and previews as they are.
    - `data_rollback`: the ID of the rollback with data that this deployment is a part of.
    - `fetch_ns`: the time that fetching and reading its commit took.
    - `held`: stacks that stay as they are, because the source still has the definition that was rolled back.
    - `is_partial`: a rollback or retry of single stacks, which doesn't pause their source.
    - `all_stacks`: set by admission if it leaves unchanged stacks out of `stacks`. It has all names in their order, with the
      manifest digests of those left out and "" for the others.
    """

    label: str
    source: str
    stacks: tuple[StackManifest, ...]
    principal: Principal
    prune: tuple[str, ...] = ()
    adopt: bool = False
    author: str = ""
    subject: str = ""
    base_version: int = 0
    role: UserRole = UserRole.ADMIN
    places: tuple[KeyPosition, ...] = ()
    back_from: Annotated[str, since(2)] = ""
    left: Annotated[tuple[str, ...], since(4)] = ()
    reverts: Annotated[bool, since(4)] = False
    alone: Annotated[bool, since(4)] = False
    homes: Annotated[tuple[VolumeLocation, ...], since(5)] = ()
    ignored_keys: Annotated[tuple[StackKeys, ...], since(6)] = ()
    environment: Annotated[DeployEnvironment | None, since(6)] = None
    all_stacks: dict[str, ManifestDigest] | None = None
    cluster: Annotated[ClusterChanges | None, since(7)] = None
    data_rollback: Annotated[str, since(7)] = ""
    fetch_ns: Duration = Duration(0)
    content: str = ""
    """The digest of what the commit says, if its source needs approvals."""
    keeps_drift: bool = False
    """Manual changes stay in the stacks whose definitions don't change."""
    drifted: tuple[str, ...] = ()
    """The stacks that admission has left out for that reason."""
    repairs: RevisionId = RevisionId("")
    """If set, only manual changes to these stacks of that revision are undone."""
    promotes_stacks: Annotated[bool, since(8)] = False
    promoted: tuple[str, ...] | None = None
    """If its source takes stacks one by one, those that it takes now, without their suffix."""
    hotfix_by: Annotated[str, since(8)] = ""
    """For a hotfix, the user who deploys it."""
    takes_volumes: bool = False
    """An admin adopts the stacks, so each gets the unused volumes with its name that another source has left."""
    held: Annotated[tuple[str, ...], since(8)] = ()
    is_partial: Annotated[bool, since(8)] = False

    def leaves(self, stack: str) -> bool:
        """Return True if a stack keeps its release, and at most has manual changes undone."""
        return stack in self.left or stack in self.held

    @property
    def stack_names(self) -> tuple[str, ...]:
        """Return the names of all stacks of the revision, including those that admission has left out of `stacks`."""
        return tuple(self.all_stacks or (stack.name for stack in self.stacks))


class RemoveStack(Record):
    name: str
    principal: Principal
    override: bool = False
