"""Detects Git LFS pointers and files encrypted by git-crypt.

Deploying such a file as a config would give the application the placeholder instead of the real content.
"""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.spec.yaml.decoding import LFS_POINTER

_KINDS = (
    (
        LFS_POINTER,
        "a Git LFS pointer",
        "in a local checkout, run `git lfs pull`",
    ),
    (b"\0GITCRYPT\0", "a file encrypted by git-crypt", "in a local checkout, run `git-crypt unlock`"),
)


def reject_placeholder(path: str, data: bytes) -> bytes:
    """Return the file content `data`, or raise StackdError `spec.file.placeholder` if it is a Git LFS pointer or encrypted by
    git-crypt. The start of the file is enough.
    """
    for magic, what, remedy in _KINDS:
        if data.startswith(magic):
            hint = f"to deploy from git, commit the file's real content instead of this placeholder; {remedy}"
            raise StackdError("spec.file.placeholder", f'"{path}" is {what}, not the actual content', hint=hint)
    return data
