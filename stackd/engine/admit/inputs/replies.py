"""The engine's replies to commands."""

from __future__ import annotations

from stackd.base.ids import RevisionId
from stackd.base.records import Record


class Applied(Record):
    """Reply to a successful command. `changed` is False for a no-op, which writes nothing. After a deployment, `revision` is
    its ID in the history.
    """

    changed: bool
    version: int = 0
    revision: RevisionId = RevisionId("")


class Violation(Record):
    """A policy violation in the file of `stack`. `key` is the path of the offending key, such as `services.web.privileged`."""

    code: str
    message: str
    hint: str
    stack: str
    key: str
    subject: str = ""
    choices: tuple[str, ...] = ()
    """The alternatives that `hint` joins, for a hazard."""


class Rejected(Record):
    """Reply to a rejected command, with an error code, a message and a hint. Nothing was changed.

    If stack files caused the rejection, `violations` lists all problems found in them.
    """

    code: str
    message: str
    hint: str = ""
    violations: tuple[Violation, ...] = ()
    fault: str = ""
    """The unexpected exception that caused the rejection, if any."""


Reply = Applied | Rejected
