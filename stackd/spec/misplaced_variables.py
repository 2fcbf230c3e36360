"""Reports encrypted variables in the values of a stack file that must be known without a key, such as ports and tags."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.spec.encrypted_variables import EncryptedVariables
from stackd.spec.interpolate import SECTIONS
from stackd.spec.nodes import Mapping, Node, Scalar, Sequence
from stackd.spec.problems import Problems
from stackd.spec.value import EXTENSION

KeyPath = tuple[str, ...]

_FILLED_ON_NODES = (("environment",), ("command",), ("entrypoint",), ("healthcheck", "test"))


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


def structural_values(root: Node) -> Iterator[tuple[KeyPath, Scalar]]:
    """Yield the interpolated values that can't be secret, and the NAME=VALUE items of `environment`, whose names can't."""
    seen: set[int] = set()

    def visit(node: Node, path: KeyPath) -> Iterator[tuple[KeyPath, Scalar]]:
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
