"""The wording of what a user can do about a failed release (design/services). `manager.views.remedies` chooses among them."""

from __future__ import annotations

import enum
from dataclasses import dataclass


class RemedyKind(enum.Enum):
    """Each value is the remedy's text, with a placeholder for its subject."""

    PUSH = "push a fix with `git push`"
    HIGHER_TAG = "push a fix with a tag above {0}, or delete {0}"
    FIRST_TAG = "push a fix with a higher tag"
    MERGE = "merge main if this branch is older than its {0}"
    EDIT = "correct the files"
    APPROVE = "a newer change is waiting for approval; run `stackd approve {0}` to deploy it"
    AWAIT = "a newer change is waiting for {0}"
    APPLY = "deploy a version that works with `stackd apply`"
    DEPLOY = "deploy a version that works"
    GIT_REVERT = "run `git revert {0}`, and push that"
    DATA_ROLLBACK = "to undo its changes to the data too, run `stackd rollback {0} --with-data`"
    SECRET = "if the secret is the cause, correct it with `stackd secret update {0}`"
    RETRY = "if the cause is gone, {0}"


@dataclass(frozen=True, slots=True)
class Remedy:
    """A step that repairs a failure. `subject` is the tag, file, commit, stack, secret or step that its kind names."""

    kind: RemedyKind
    subject: str = ""

    @property
    def text(self) -> str:
        return self.kind.value.format(self.subject)
