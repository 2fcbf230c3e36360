"""Reports encrypted variables and the commit's ID in values that must be known as a file is read, such as ports and tags."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.errors import Position
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.commit_id import COMMIT_MARKER, COMMIT_VARIABLE
from stackd.spec.env.encrypted_variables import EncryptedVariables
from stackd.spec.env.interpolate import SECTIONS
from stackd.spec.nodes import Mapping, Node, Scalar, Sequence
from stackd.spec.yaml.value import EXTENSION

KeyPath = tuple[str, ...]

_FILLED_ON_NODES = (("environment",), ("command",), ("entrypoint",), ("healthcheck", "test"))
_FILLED_WITH_COMMIT = (("environment",), ("labels",), ("build", "args"), ("build", "labels"))


def report_misplaced(root: Node, encrypted: EncryptedVariables, problems: Problems) -> None:
    """Report the placeholders that no node would fill in, and mark their values as broken to prevent further errors."""
    for path, scalar in structural_values(root):
        text = str(scalar.value)
        where = ".".join(path)
        if path[2:] == ("environment",) and path[0] == "services":
            text = text.partition("=")[0]
            where = f"a name in {where}"
        for variable in encrypted.used_in(text):
            scalar.broken = True
            encrypted.report_misplaced(variable, where, scalar.position(), problems)


def report_misplaced_commit(root: Node, problems: Problems) -> None:
    """Report the values in which nothing would replace the marker of the commit's ID."""
    for path, scalar in structural_values(root, skipped=_FILLED_WITH_COMMIT):
        if COMMIT_MARKER in str(scalar.value):
            scalar.broken = True
            refuse_commit(".".join(path), scalar.position(), problems)


def refuse_commit(where: str, position: Position | None, problems: Problems) -> None:
    message = f"{where} cannot use ${{{COMMIT_VARIABLE}}}, which is filled in only when a service or build has changed"
    hint = "use it in environment, command, entrypoint, healthcheck.test, labels, build.args or build.labels"
    problems.error("spec.variable.commit", message, position, hint)


def structural_values(root: Node, skipped: tuple[KeyPath, ...] = ()) -> Iterator[tuple[KeyPath, Scalar]]:
    """Yield the interpolated values that can't be secret, and the NAME=VALUE items of `environment`, whose names can't.

    The `skipped` keys of services aren't visited.
    """
    seen: set[int] = set()

    def visit(node: Node, path: KeyPath) -> Iterator[tuple[KeyPath, Scalar]]:
        if path[0] == "services" and path[2:] in skipped:
            return
        if path[0] == "services" and path[2:] in _FILLED_ON_NODES:
            if path[2] == "environment" and isinstance(node, Sequence):
                yield from ((path, item) for item in node.items if isinstance(item, Scalar) and item.interpolated)
            return
        is_users_own = len(path) == 3 and path[2].startswith("x-") and path[2] != EXTENSION
        if is_users_own or id(node) in seen:
            return
        seen.add(id(node))
        match node:
            case Scalar(interpolated=True):
                yield path, node
            case Sequence():
                for item in node.items:
                    yield from visit(item, path)
            case Mapping():
                for key, entry in node.entries.items():
                    yield from visit(entry.value, (*path, key))

    if isinstance(root, Mapping):
        for section in SECTIONS:
            if section in root.entries:
                yield from visit(root.entries[section].value, (section,))
