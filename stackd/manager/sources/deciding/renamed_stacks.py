"""Finds the stacks that a source's new location renames, because they were named after the old one. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set

from msgspec.structs import replace

from stackd.base.errors import Problem
from stackd.engine.admit.inputs import Rejected
from stackd.engine.state.view import View
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.manager.sources.commit import SourceCommit
from stackd.spec.yaml.writer import scalar_text


def rename_warnings(view: View, commit: SourceCommit, missing: Set[str]) -> Iterator[Problem]:
    """Yield the line that keeps the name of each `missing` stack whose file now defines another, the `subject`."""
    source = view.sources.get(commit.source)
    if source is None or not source.moved:
        return
    new_names = {file: name for name, file in commit.snapshot.stack_files.items()}
    for stack in filter(None, map(view.stacks.get, sorted(missing))):
        file = stack.owner.file
        if file not in new_names or stack.suffix != source.suffix:
            continue
        successor = view.stacks.get(new_names[file])
        if successor is not None and successor.created_at < stack.created_at:
            continue  # the file has got its original name back
        name = stack.name.removesuffix(stack.suffix)
        line = f"names: {{{scalar_text(file)}: {scalar_text(name)}}}"
        yield Problem(
            "source.stack.renamed",
            f"the source's new location renames the stack {stack.name} to {new_names[file]}",
            hint=f"to keep its name and data, add `{line}` to {SETTINGS_FILE}",
            severity="warning",
            subject=new_names[file],
        )


def hint_after_renames(hint: str | None, renames: Sequence[Problem]) -> str:
    """Lead a refusal's hint with the remedy for `renames`, since a renamed stack collides with its own routes and volumes."""
    remedy = "; ".join(f"{rename.message}: {rename.hint}" for rename in renames)
    return "; otherwise, ".join(filter(None, (remedy, hint)))


def with_rename_hints(refusal: Rejected, renames: Sequence[Problem]) -> Rejected:
    violations = (replace(violation, hint=hint_after_renames(violation.hint, renames)) for violation in refusal.violations)
    return replace(refusal, hint=hint_after_renames(refusal.hint, renames), violations=tuple(violations))
