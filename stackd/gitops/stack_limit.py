"""Refuses a commit that adds thousands of stacks before its files are parsed (design/sources)."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence

from stackd.base.errors import Problem, SpecErrors, StackdError
from stackd.gitops.layout.discovery import StackFile
from stackd.gitops.snapshot import SourceTree

MAX_NEW_STACKS = 2_500
"""Maximum number of stacks that one commit adds. Only stacks of one or two small services would still fit a Raft log entry."""

TOO_MANY = "source.stacks.too_many"
IN_PARTS = "revert the commit, and push its stacks in parts, each after the last is live"


def check_stack_files(tree: SourceTree, files: Sequence[StackFile], existing: int) -> None:
    """Raise SpecErrors if `files` have too many more stacks than the cluster, which has `existing` ones."""
    if len(files) - existing > MAX_NEW_STACKS:
        check_new_stacks(sum(_defines_services(tree, file) for file in files) - existing, IN_PARTS)


def check_new_stacks(number: int, hint: str) -> None:
    if number > MAX_NEW_STACKS:
        message = f"the commit adds at least {number} stacks, and the limit for one commit is {MAX_NEW_STACKS}"
        raise SpecErrors([Problem(TOO_MANY, message, hint=hint)])


def _defines_services(tree: SourceTree, file: StackFile) -> bool:
    """Tell a stack file from other YAML, such as Kubernetes' manifests, without parsing it."""
    try:
        text = b"\n" + tree.files(file.folder).text(posixpath.basename(file.path))
    except StackdError:
        return False  # loading the file reports it
    return b"\nservices:" in text or b'"services":' in text
