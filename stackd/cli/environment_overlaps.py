"""Compares the environments of local stack files, for `stackd validate` and `stackd plan`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from stackd.base.errors import Problem
from stackd.base.masking import Mask
from stackd.cli.stack_files import StackFile, check_stacks
from stackd.cli.stack_search import listed_environments, relative_to_root
from stackd.cli.stack_selection import StackSelection
from stackd.spec.load import LoadedStack
from stackd.spec.named_environment import NamedEnvironment


def local_overlaps(
    selection: StackSelection,
    variables: Mapping[str, str],
    *,
    as_source: bool = False,
    hide_values: bool = False,
    loaded: Mapping[StackSelection, Sequence[StackFile]] | None = None,
) -> tuple[Problem, ...]:
    """Return a warning for all that the selected environment, or else any listed one, would share with another.

    `loaded` has the stacks that the caller has read from the disk already.
    """
    if len(listed := listed_environments(selection.paths)) < 2:
        return ()
    from stackd.cli.checkout_reading import read_checkout  # lazy imports: they load the engine's records
    from stackd.gitops.conflicts.environment_claims import overlaps

    folder = Path(selection.paths[0])
    is_checkout = as_source and selection.is_plain and len(selection.paths) == 1
    used: set[tuple[str, str]] = set()

    def stacks_of(environment: NamedEnvironment) -> list[LoadedStack]:
        if is_checkout:
            stacks = list(read_checkout(folder, environment, variables).found.stacks)
        else:
            selected = replace(selection, environment=environment.name, suffix=environment.suffix)
            files = loaded[selected] if loaded and selected in loaded else check_stacks(selected, variables).stacks
            stacks = [one.loaded for one in files]
        used.update(*(one.variables for one in stacks))
        return stacks

    found = tuple(overlaps(listed, stacks_of, selection.environment))
    if is_checkout:
        found = tuple(relative_to_root(folder, problem) for problem in found)
    return tuple(map(Mask.of_variables(used).problem, found)) if hide_values else found
