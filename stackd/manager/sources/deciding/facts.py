"""The facts that a decision needs but can't find out without I/O, and the questions with which it asks for them."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from stackd.base.errors import Problem
from stackd.engine.admit.inputs import DeployCommit, Rejected, Violation
from stackd.engine.state.model import Task
from stackd.engine.state.values.pending_changes import SyncProgress
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.data_paths.hidden_files import KeptUnderNewImage
from stackd.manager.deploy.data_paths.replicas import ReplicaChange
from stackd.manager.deploy.orphaned_volumes import OrphanedVolume
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.sources.cluster_file.draft import ClusterDraft
from stackd.manager.sources.deciding.pending_changes import CommitChanges


class Provenance(NamedTuple):
    """The facts for approving a whole commit: the digest of its `content`, and whether it rewrites a cluster's history."""

    content: str = ""
    is_unapproved_rewrite: bool = False


class Touched(NamedTuple):
    """The `stacks` to which an unapproved commit gives another definition, or None if only deploying it would tell."""

    stacks: frozenset[str] | None


class Drafted(NamedTuple):
    """The stacks of a commit, decrypted and with their tags resolved.

    `command` would deploy them all, and `changed` has those that may differ from the deployed ones.
    """

    command: DeployCommit
    prepared: PreparedStacks
    changed: PreparedStacks
    cluster: ClusterDraft | None = None


@dataclass(frozen=True, slots=True)
class Facts:
    """The source's progress, the key for digests, and the answers so far. None means that a question wasn't asked."""

    progress: SyncProgress
    sealer: BlobSealer
    moved: Mapping[str, str] | None = None
    provenance: Provenance | None = None
    refused: Mapping[str, Problem] | None = None
    drafted: Drafted | Rejected | None = None
    path_losses: tuple[OrphanedVolume, ...] | None = None
    concerned: tuple[str, ...] | None = None
    cluster_losses: tuple[str, ...] | None = None
    is_admitted: bool | None = None
    held: Mapping[str, Problem] = field(default_factory=dict)
    """The stacks that are skipped until a user decides about data. Unlike the `refused`, they stay pending."""
    held_losses: tuple[OrphanedVolume, ...] = ()
    """The `path_losses` for which those are held."""
    has_looked: bool = False
    hidden_files: tuple[Violation, ...] | None = None
    touched: Touched | None = None


@dataclass(frozen=True, slots=True)
class FindMoved:
    """Asks for `moved`: the other source to which the commit gives each of the `missing` stacks, if any."""

    snapshot: SourceSnapshot
    missing: Set[str]


@dataclass(frozen=True, slots=True)
class FindProvenance:
    """Asks for `provenance`."""

    snapshot: SourceSnapshot


@dataclass(frozen=True, slots=True)
class FindTouched:
    """Asks for `touched`. No registry or node is asked about a commit that nobody has approved."""

    snapshot: SourceSnapshot
    changes: CommitChanges


@dataclass(frozen=True, slots=True)
class DraftStacks:
    """Asks for `drafted`, or for more of `refused`: the stacks that the cluster wouldn't take along with the others."""

    snapshot: SourceSnapshot
    changes: CommitChanges
    prune: tuple[str, ...]
    content: str


@dataclass(frozen=True, slots=True)
class LookAtTasks:
    """Asks for `has_looked`. What the nodes find in the tasks' containers is then in the cluster's state."""

    tasks: tuple[Task, ...]


@dataclass(frozen=True, slots=True)
class FindPathLosses:
    """Asks for `path_losses`: the data that these replicas would no longer find at its path."""

    changes: tuple[ReplicaChange, ...]
    drafted: Drafted


@dataclass(frozen=True, slots=True)
class FindHiddenFiles:
    """Asks for `hidden_files`: the changes in new images that these kept anonymous volumes would hide."""

    volumes: tuple[KeptUnderNewImage, ...]


@dataclass(frozen=True, slots=True)
class Skip:
    """Asks to add stacks to `refused`, or with `holds_data` to `held`, and to forget the answers that have counted on them."""

    problems: Mapping[str, Problem]
    holds_data: bool = False


@dataclass(frozen=True, slots=True)
class FindConcerned:
    """Asks for `concerned`: the stacks that the commit changes in other environments."""

    snapshot: SourceSnapshot


@dataclass(frozen=True, slots=True)
class FindClusterLosses:
    """Asks for `cluster_losses`: what the cluster file would take away."""

    prepared: PreparedStacks
    command: DeployCommit
    cluster: ClusterDraft


@dataclass(frozen=True, slots=True)
class TryAdmission:
    """Asks for `is_admitted`: whether a copy of the state takes the command."""

    prepared: PreparedStacks
    command: DeployCommit


Question = (
    FindMoved
    | FindProvenance
    | FindTouched
    | DraftStacks
    | LookAtTasks
    | FindHiddenFiles
    | FindPathLosses
    | Skip
    | FindConcerned
    | FindClusterLosses
    | TryAdmission
)
