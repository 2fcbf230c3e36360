"""Recognizes the files that are named like stack files but are something else: another tool's YAML, a base file that stacks
extend or include, or an example. Does no I/O.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterable, Mapping, Set

import msgspec

from stackd.base.errors import Problem, SpecErrors
from stackd.base.waiting import NOT_A_STACK
from stackd.gitops.layout.candidates import NEEDS_INCLUDE, is_variant
from stackd.gitops.layout.discovery import StackFile, is_conventional
from stackd.gitops.layout.end_to_end import in_end_to_end_folder
from stackd.spec import nodes
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.load import parse

_BASE_NAME = re.compile(r"_.*|(?:.*[._-])?(?:base|common|shared|defaults?|templates?)(?:[._-].*)?")
_EXAMPLE_FOLDERS = frozenset({"test", "example", "examples"})
_STACK_KEY = re.compile(rb"\b(?:services|include|image)\b['\"]?[ \t]*:")
_TOP_LEVEL_KEY = re.compile(rb"^[\w-]+:", re.MULTILINE)
_MANIFEST = re.compile(rb"^apiVersion:", re.MULTILINE)


class LoadOutcome(msgspec.Struct, frozen=True):
    """The result of loading a possible stack file: whether it has errors, and the paths of the other files that it read."""

    failed: bool
    reads: Set[str]
    is_stack: bool = True
    """False for a file that yields neither a stack nor an error: an encrypted file, or an override file that is ignored."""

    @classmethod
    def of(cls, has_loaded: bool, problems: Iterable[Problem], reads: Set[str]) -> LoadOutcome:
        failed = any(one.severity == "error" for one in problems)
        return cls(failed, reads, is_stack=has_loaded or failed)


def files_to_skip(outcomes: Mapping[StackFile, LoadOutcome], text_of: Callable[[StackFile], bytes]) -> dict[str, str]:
    """Return the reason to skip each file that is not a stack, by path. `text_of` is only called for files that have errors."""
    skipped = {
        file.path: reason
        for file, outcome in outcomes.items()
        if outcome.failed and not file.is_listed and (reason := _reason_of_its_own(file, text_of))
    }
    by_path = {file.path: file for file in outcomes}
    parts = [
        (path, user.path)
        for user, outcome in outcomes.items()
        if user.path not in skipped
        for path in sorted(outcome.reads)
        if path != user.path and (file := by_path.get(path)) is not None and not file.is_listed
        if outcomes[file].failed or _is_part_of(path, user.path)
    ]
    used = {path for path, _ in parts}
    return skipped | {path: f"is used by {user}" for path, user in parts if user not in used}


def declared_name(text: bytes) -> str | None:
    """Return the top-level `name` of a stack file, "" if it has none, or None if that can't be told without loading the
    file.
    """
    root = yaml_root(text)
    if not isinstance(root, nodes.Mapping):
        return None
    name = nodes.plain(root.entries["name"].value) if "name" in root.entries else ""
    return name if isinstance(name, str) and "$" not in name else None


def is_compose_file(text: bytes) -> bool:
    """Return True if `text` is YAML that defines at least one service in the Compose format."""
    return any(services_in(text).values())


def services_in(text: bytes) -> dict[str, bool]:
    """Return the names of a file's services, with True for each that says what to run, and doesn't only override."""
    root = yaml_root(text) if b"services" in text else None
    return _services(root.entries["services"].value) if isinstance(root, nodes.Mapping) and "services" in root.entries else {}


def belongs_to_another_tool(text: bytes) -> bool:
    """Return True for YAML that a source takes for a broken stack because of its name or its `include`, but that has nothing of
    one, such as a playbook or Jekyll's settings.
    """
    root = yaml_root(text)
    if not isinstance(root, nodes.Mapping) or "include" not in root.entries:
        return root is not None and _is_other_yaml(text)
    return not _names_yaml(root.entries["include"].value) and not any(_has_service(one.value) for one in root.entries.values())


def _names_yaml(node: nodes.Node) -> bool:
    return re.search(r"\.ya?ml\b|\$|://", str(nodes.plain(node))) is not None


def _reason_of_its_own(file: StackFile, text_of: Callable[[StackFile], bytes]) -> str:
    """Return the reason to treat a file that failed to load as not being a stack file, or "" if it may be one."""
    if _EXAMPLE_FOLDERS & set(file.path.split("/")[:-1]) or in_end_to_end_folder(file.path):
        return "has errors, and is in a directory for tests or examples"
    if is_conventional(file.path):
        return ""
    text = text_of(file)
    if _has_only_networks(text):
        return f"has no services; declare networks that belong to no stack in the cluster file, {CLUSTER_FILE}"
    if _is_other_yaml(text):
        return NOT_A_STACK
    return NEEDS_INCLUDE if is_variant(file.path) and "." in file.name and declared_name(text) == "" else ""


def _has_only_networks(text: bytes) -> bool:
    root = yaml_root(text)
    if not isinstance(root, nodes.Mapping):
        return False
    return {name for name in root.entries if not name.startswith("x-")} - {"version", "name"} == {"networks"}


def _is_part_of(path: str, user: str) -> bool:
    """Return True if the file `path` is only a fragment of the stack file `user` that references it, although it also loads by
    itself. A production stack that the staging stack next to it includes is not a fragment.
    """
    folder, name = posixpath.split(path)
    if _BASE_NAME.fullmatch(posixpath.basename(folder)) or _BASE_NAME.fullmatch(posixpath.splitext(name)[0]):
        return True
    top = posixpath.dirname(user)
    return is_conventional(user) and (not top or path.startswith(f"{top}/"))


def _is_other_yaml(text: bytes) -> bool:
    """Return True if `text` is YAML for another tool. A stack file with a typo or a syntax error is not."""
    root = yaml_root(text)
    if root is None:
        return bool(_MANIFEST.search(text) or (_TOP_LEVEL_KEY.search(text) and not _STACK_KEY.search(text)))
    if not isinstance(root, nodes.Mapping):
        return isinstance(root, nodes.Sequence)
    for name, entry in root.entries.items():
        if name == "services" and not isinstance(entry.value, nodes.Sequence):
            return False
        if name == "include" or (nodes.nearest(name.lower(), ("services",)) and _has_service(entry.value)):
            return False
    return True


def _has_service(node: nodes.Node) -> bool:
    return any(_services(node).values())


def _services(node: nodes.Node) -> dict[str, bool]:
    return {
        name: not entry.value.entries.keys().isdisjoint(("image", "build", "extends"))
        for name, entry in (node.entries.items() if isinstance(node, nodes.Mapping) else ())
        if isinstance(entry.value, nodes.Mapping)
    }


def yaml_root(text: bytes) -> nodes.Node | None:
    """Parse a file, or return None if it is not valid YAML."""
    try:
        return parse(text, "", Problems())
    except SpecErrors:
        return None
