"""Encrypts a launch's variables, and checks that the files leave no more readable than the user has seen."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from stackd.base.errors import Refused
from stackd.cli.commands.objects.sops_files import sops_timestamp
from stackd.cli.core.invocation import Invocation
from stackd.launch.readable_values import readable_in
from stackd.security.sops.file import encrypt
from stackd.security.sops.plain_names import rules_with_plain
from stackd.security.sops.single_lines import with_comments_apart


def encrypt_variables(
    invocation: Invocation, path: str, data: bytes, plain: Collection[str], recipients: Sequence[str]
) -> bytes:
    """Encrypt all of an env file but the values of `plain`. No rule of `.sops.yaml` applies, as it could leave more."""
    text = with_comments_apart(data.decode(), plain)
    now = sops_timestamp(invocation)
    return encrypt(text.encode(), path, recipients, now, rules_with_plain(plain), as_variables=True)


def check_as_reviewed(files: Mapping[str, bytes], reviewed: Mapping[str, bytes]) -> None:
    """Raise Refused if a file that is about to be written shows more than its `reviewed` version."""
    for path, data in files.items():
        added = set(readable_in(path, data)).difference(readable_in(path, reviewed[path]))
        if names := ", ".join(sorted({item.name for item in added})):
            message = f"cannot commit {path}: it would leave {names} readable, which you haven't accepted"
            raise Refused("launch.unsettled", message, hint="encrypt it with `stackd secret encrypt`, and launch again")
