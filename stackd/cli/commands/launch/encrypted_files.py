"""Encrypts a launch's variables, and checks what the resulting files leave readable before any of them is written."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial

from stackd.base.errors import Refused
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.objects.sops_files import sops_timestamp
from stackd.cli.core.invocation import Invocation
from stackd.launch.application import Application
from stackd.launch.readable_values import BUILD_SECRETS, Readable, is_meant_encrypted, readable_in, review_readable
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


def settle_readable(session: Session, readable: Sequence[Readable], public: Application) -> None:
    """Raise Refused unless each value is public or accepted."""
    remedy = f"{BUILD_SECRETS}, and otherwise use it only in `environment` or `command`"
    session.interview.settle(partial(review_readable, readable, public, remedy))


def settle_kept_files(session: Session, files: Mapping[str, bytes], public: Application) -> None:
    """Do the same for the encrypted ones among files that an earlier run or the user has written."""
    readable = [item for path, data in files.items() if is_meant_encrypted(path) for item in readable_in(path, data)]
    remedy = f"{BUILD_SECRETS}, and make that file again"
    session.interview.settle(partial(review_readable, readable, public, remedy))


def settle_unpushed_launches(session: Session, public: Application) -> None:
    """Do the same for what an earlier run has committed, but not pushed."""
    checkout = session.checkout
    for commit in checkout.unpushed_launches():
        readable: list[Readable] = []
        for path in filter(is_meant_encrypted, checkout.written_by(commit)):
            readable += readable_in(path, checkout.read_committed(commit, path))
        remedy = f"take the commit {commit} out of {checkout.local_branch}, remove that file, and {BUILD_SECRETS}"
        session.interview.settle(partial(review_readable, readable, public, remedy))


def check_as_reviewed(files: Mapping[str, bytes], reviewed: Mapping[str, bytes]) -> None:
    """Raise Refused if a file that is about to be written shows more than its `reviewed` version."""
    for path, data in files.items():
        added = set(readable_in(path, data)).difference(readable_in(path, reviewed[path]))
        if names := ", ".join(sorted({item.name for item in added})):
            message = f"cannot commit {path}: it would leave {names} readable, which you haven't accepted"
            raise Refused("launch.unsettled", message, hint="encrypt it with `stackd secret encrypt`, and launch again")
