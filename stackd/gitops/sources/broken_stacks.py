"""Sets aside the stacks that have errors, for sources with `on_error: skip-stack`. Does no I/O.

Such a stack is neither deployed nor removed. A file that can't be parsed may hold any stack, so while there is one that the
source has never deployed, all removals are held back.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.errors import Problem, StackdError
from stackd.base.levels import without_notes
from stackd.base.waiting import DATA_HOLD_CODES, STACKS_SKIPPED, name_skipped
from stackd.gitops.snapshot import BrokenStack, SourceSnapshot
from stackd.spec.hazards import Hazard, without_warnings_of
from stackd.spec.stack.digest import blob_digest


def without_stacks(snapshot: SourceSnapshot, problems: Mapping[str, Problem], files: Mapping[str, str]) -> SourceSnapshot:
    """Return `snapshot` with the stacks named in `problems` marked as broken. `files` has the file paths of stacks that are
    missing from the snapshot.
    """
    paths = {**files, **snapshot.stack_files}
    refused = [stack for stack in snapshot.stacks if stack.spec.name in problems]
    digests = {stack.spec.name: blob_digest(encode_for_digest(without_notes(stack.spec))) for stack in refused}
    broken = (BrokenStack(paths[name], name, problems[name], digest=digests.get(name, "")) for name in sorted(problems))
    return replace(
        snapshot,
        stacks=tuple(stack for stack in snapshot.stacks if stack.spec.name not in problems),
        refused=(*snapshot.refused, *refused),
        broken=(*snapshot.broken, *broken),
        warnings=_unreported_warnings(snapshot, problems),
    )


def _unreported_warnings(snapshot: SourceSnapshot, problems: Mapping[str, Problem]) -> tuple[Problem, ...]:
    """Leave out the warnings about hazards that the `problems` of skipped stacks report, unless another stack has them too."""
    reported: set[Hazard] = set()
    others: set[tuple[str, str]] = set()
    for stack, hazards in snapshot.file_hazards.items():
        causes = problems[stack].causes or (problems[stack],) if stack in problems else ()
        stated = {(cause.code, cause.subject) for cause in causes}
        for hazard in hazards:
            if (hazard.code, hazard.subject) in stated:
                reported.add(hazard)
            else:
                others.add((hazard.code, hazard.subject))
    only_reported = (hazard for hazard in reported if (hazard.code, hazard.subject) not in others)
    return tuple(without_warnings_of(only_reported, snapshot.warnings))


def skipped_error(broken: Sequence[BrokenStack]) -> StackdError:
    """Return the error with which a sync that has skipped stacks ends, with the first one's cause."""
    first = broken[0]
    subject = name_skipped(first.name, len({stack.name for stack in broken}))
    where = f"{first.problem.position}: " if first.problem.position else ""
    code = first.problem.code if first.problem.code in DATA_HOLD_CODES else STACKS_SKIPPED  # scripts know a hold by its code
    return StackdError(code, f"{subject}: {where}{first.problem.message}", hint=first.problem.hint)
