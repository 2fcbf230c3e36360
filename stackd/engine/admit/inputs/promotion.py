"""The inputs that tell the engine about the commits and stacks that wait for their promotion."""

from __future__ import annotations

from stackd.base.ids import ManifestDigest, RevisionId
from stackd.base.records import Pairs, Record
from stackd.engine.state.sources.stack_groups import RevertGroups


class ReportCandidate(Record):
    """Report of a failure of a revision's tasks, responses or runs. `problem` is "" once there is none."""

    revision: RevisionId
    problem: str


class ReportStackProblem(Record):
    """Like ReportCandidate, for the version `manifest` of one stack. `candidate` is the key of its record."""

    candidate: str
    manifest: ManifestDigest
    problem: str


class ReportDefinitions(Record):
    """Report of the digest of each stack that `source` has found in its upstream's `commit`, and of the stacks that its latest
    `revision` doesn't run like that.
    """

    source: str
    commit: str
    revision: RevisionId
    definitions: Pairs
    pending: tuple[str, ...]
    revert_groups: RevertGroups | None = None
