"""The record of what the previous release has made of a source's files. No I/O.

It is needed while the previous release's managers are still in the cluster, so it is stored in a field that they know and
preserve: as one entry of `SourceStatus.earlier_readings`.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

import msgspec
from msgspec.structs import replace

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.ids import ManifestDigest
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import Pairs
from stackd.engine.admit.inputs import ReportSource
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import SecretSealer
from stackd.spec.stack import StackSpec

_KEY = f"baseline of level {FEATURE_LEVEL}"
"""No stack can have this name. The next release finds no entry of its own, and takes a new baseline."""

_DIGEST_LENGTH = 16

ABSENT = ""
"""The reading of a stack that a commit lacks, or that doesn't load."""


class Deployed(msgspec.Struct, frozen=True, array_like=True):
    """The digest of a stack as it is read now, and the `manifest` that the previous release had made of the same files."""

    reading: str
    manifest: ManifestDigest


class Baseline(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The stacks for which the upgrade would make a difference.

    - `deployed`: those that read differently now.
    - `withheld`: the reading of each stack whose change or removal the previous release has refused or skipped.
    - `refused`: the commit of those changes, if it was refused as a whole. They then go on together.
    - `variables`: by stack, the variables of services with data that have another value now.
    - `poll`: the last poll that this release has reported, as long as a leader of the previous one may follow it.
    """

    deployed: Mapping[str, Deployed] = {}
    withheld: Mapping[str, str] = {}
    refused: str = ""
    variables: Mapping[str, tuple[str, ...]] = {}
    poll: str = ""

    def without_withheld(self, stacks: Container[str]) -> Baseline:
        """Let the withheld changes of `stacks` go on, and those that go with them."""
        rest = {name: reading for name, reading in self.withheld.items() if name not in stacks}
        if self.refused and rest != self.withheld:
            return replace(self, withheld={}, refused="")
        return replace(self, withheld=rest)

    def without_deployed(self, stacks: Container[str]) -> Baseline:
        """Let `stacks` be deployed as they read now."""
        return replace(self, deployed={name: entry for name, entry in self.deployed.items() if name not in stacks})

    def without_variables(self, stacks: Container[str], names: Container[str] | None = None) -> Baseline:
        """Let the variables `names` of `stacks`, or all their variables, take their new values."""
        variables = dict(self.variables)
        for stack, held in self.variables.items():
            if stack in stacks:
                variables[stack] = () if names is None else tuple(name for name in held if name not in names)
        return replace(self, variables={stack: held for stack, held in variables.items() if held})


NO_BASELINE = Baseline()


def reading_of(stack: StackSpec, sealer: SecretSealer) -> str:
    """Hash a stack as this release reads it. The digest is keyed, because stacks have secrets."""
    return sealer.secret_digest(b"reading" + encode_for_digest(stack))[-_DIGEST_LENGTH:]


def stored_baseline(view: View, status: SourceStatus | None) -> Baseline | None:
    """Return a source's baseline, or None if it must be taken again.

    That is so if the previous release has polled the source since, and once the feature level lets stacks have new notes.
    """
    if status is None or not status.seen:
        return NO_BASELINE
    text = dict(status.earlier_readings or ()).get(_KEY)
    if text is None:
        return None
    baseline = msgspec.json.decode(text, type=Baseline)
    if not baseline.poll:
        return baseline
    is_current = baseline.poll == _identify_poll(status.seen, status.revision) and not view.supports(FEATURE_LEVEL)
    return baseline if is_current else None


def with_baseline(view: View, report: ReportSource, baseline: Baseline) -> ReportSource:
    """Return a poll's report that also stores `baseline`."""
    before = view.source_statuses.get(report.name) or SourceStatus(name=report.name, at=view.now)
    others: Pairs = ()
    poll = ""
    if not view.supports(FEATURE_LEVEL):
        others = tuple(entry for entry in before.earlier_readings or () if entry[0] != _KEY)
        poll = _identify_poll(report.seen or before.seen, report.revision or before.revision)
    text = msgspec.json.encode(replace(baseline, poll=poll), order="sorted").decode()
    return replace(report, earlier_readings=(*others, (_KEY, text)))


def _identify_poll(commit: str, revision: str) -> str:
    return f"{commit} {revision}"
