"""Reads a checkout with the reader of a git source, for `validate`, `plan` and `config`."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from stackd.base.errors import Problem, SpecErrors, StackdError
from stackd.cli.checkout import checkout_tree
from stackd.cli.stack_files import StackLoadResult
from stackd.cli.stack_loading import StackFile
from stackd.cli.stack_search import display_path, relative_to_root
from stackd.gitops.reader import LoadStack, StackReader
from stackd.gitops.snapshot import ReadResult
from stackd.gitops.sources.end_to_end_stacks import without_end_to_end_stacks
from stackd.gitops.trees.git_tree import GitTree
from stackd.spec.load import LoadedDocument
from stackd.spec.named_environment import NamedEnvironment


@dataclass(frozen=True, slots=True)
class CheckoutReading:
    """The stacks that a source would find in `folder` once all that git doesn't ignore is committed. Paths start there."""

    folder: Path
    environment: NamedEnvironment
    tree: GitTree
    found: ReadResult
    _reader: StackReader

    def result(self) -> StackLoadResult:
        """Return the stacks with all errors and warnings, whose paths start at the working directory."""
        found = self.found
        of_stacks = (warning for stack in found.stacks for warning in stack.warnings)
        problems = dict.fromkeys((*found.all_errors, *found.broken_warnings, *of_stacks, *found.warnings))
        return StackLoadResult(
            files=len(found.files),
            stacks=tuple(StackFile(display_path(self.folder / stack.file), stack) for stack in found.stacks),
            problems=tuple(map(self.located, problems)),
            skipped={display_path(self.folder / path): reason for path, reason in found.skipped.items()},
        )

    def located(self, problem: Problem) -> Problem:
        """Adapt a problem that the reader has found to the working directory: its position, and the files in its hint."""
        if problem.hint and self.folder.resolve() != Path.cwd():
            hint = problem.hint.replace("`stackd secret ", f"`cd {shlex.quote(str(self.folder))} && stackd secret ")
            problem = replace(problem, hint=hint)
        return relative_to_root(self.folder, problem)

    def valid_result(self) -> StackLoadResult:
        """Return the same. Raises SpecErrors if there is an error, and StackdError if there is no stack."""
        result = self.result()
        if result.errors:
            raise SpecErrors(result.problems)
        if not result.stacks:
            hint = f"run `stackd validate --git -f {self.folder}` to see the skipped files"
            raise StackdError("cli.files.none", f"a git source would find no stack in {self.folder}", hint=hint)
        return result

    def documents(self) -> list[LoadedDocument]:
        """Return the merged files of each stack. Raises StackdError."""
        return [self._reader.document(self.tree, file) for file in self.found.files]


def read_checkout(
    folder: Path,
    environment: NamedEnvironment,
    variables: Mapping[str, str],
    *,
    name: str = "",
    with_tests: bool = False,
    load: LoadStack | None = None,
) -> CheckoutReading:
    """Read `folder` for one environment. Raises StackdError if git has no such directory.

    `variables` stand for those of the daemon. `name` is that of the repository, if it differs from the folder's.
    `with_tests` keeps the stacks of end-to-end tests, for a cluster that knows which of them run.
    """
    tree = checkout_tree(folder)
    reader = StackReader(variables, named_environment=environment, load=load)
    found = reader.read(tree, name or folder.resolve().name)
    if not with_tests:
        found = without_end_to_end_stacks(found, {})
        found = replace(found, files=tuple(file for file in found.files if file.path not in found.skipped))
    if found.settings.environments and not environment.name:
        hint = f"add --environment with one of {', '.join(found.settings.environments)}"
        warnings = (
            replace(warning, hint=hint) if warning.code == "environment.none" else warning for warning in found.warnings
        )
        found = replace(found, warnings=tuple(warnings))
    return CheckoutReading(folder, environment, tree, found, reader)
