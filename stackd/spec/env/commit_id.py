"""`${STACKD_COMMIT}`: the marker that stands for a commit's ID in a definition, and its replacement (design/builds). No I/O."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.records import Pairs
from stackd.spec.stack import ContainerSpec, TaskSpec

COMMIT_VARIABLE = "STACKD_COMMIT"

COMMIT_MARKER = f"@{COMMIT_VARIABLE}@"
"""The variable's value while a commit is read. It needs no quotes, so it survives commands and env files."""


def uses_commit(spec: TaskSpec) -> bool:
    """Return True if a definition has the marker."""
    return _replace_in_container(spec.container, COMMIT_MARKER, "") != spec.container


def with_commit(spec: TaskSpec, commit: str) -> TaskSpec:
    """Return a definition with a commit's ID in place of the marker."""
    return replace(spec, container=_replace_in_container(spec.container, COMMIT_MARKER, commit), commit=commit)


def without_commit(spec: TaskSpec) -> TaskSpec:
    """Undo `with_commit`. That is exact, because no file of a commit can contain that commit's ID."""
    if not spec.commit:
        return spec
    return replace(spec, container=_replace_in_container(spec.container, spec.commit, COMMIT_MARKER), commit="")


def replace_in_pairs(pairs: Pairs, old: str, new: str) -> Pairs:
    return tuple((name.replace(old, new), value.replace(old, new)) for name, value in pairs)


def _replace_in_container(container: ContainerSpec, old: str, new: str) -> ContainerSpec:
    def replaced(texts: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(text.replace(old, new) for text in texts)

    check = container.healthcheck
    if check is not None:
        check = replace(check, test=replaced(check.test))
    return replace(
        container,
        env=replaced(container.env),
        entrypoint=container.entrypoint and replaced(container.entrypoint),
        command=container.command and replaced(container.command),
        healthcheck=check,
        labels=replace_in_pairs(container.labels, old, new),
    )
