"""The view of one reason why a source's change is waiting, whatever its kind."""

from __future__ import annotations

from stackd.api.views.base import View


class ChoiceView(View, frozen=True, kw_only=True):
    """One way to end a reason, as a line for a person. If a `command` does it, `action` says which, for a button:

    - approve, approve-now: approve the reason's `commit`, with approve-now also outside its window or trial.
    - approve-stack, approve-stack-now: the same for the reason's `stack` alone. The latter also skips the stacks that it needs.
    - approve-prune: let the source remove what it no longer has.
    - retry: deploy the rolled back version of the reason's `stack` again, or that of its `commit` if it has no stack.
    - resume: end the source's suspension.
    """

    text: str
    action: str = ""
    command: str = ""


class ReasonView(View, frozen=True, kw_only=True):
    """One reason why the change that `commit` brought to `stack` is waiting. If `stack` is "", the whole source waits.

    - `kind`: suspension | error | data | rollback | removal | promotion | build | approval | window | image | needs.
    - `subject`: what it is about, such as a variable, a volume, an image or another stack, or "".
    - `place`: the file, with its line and column if those are known, or "".
    - `needs_user`: it doesn't end by itself.
    - `is_next`: the change has yet to pass an earlier gate, and will meet this one afterwards.
    """

    kind: str
    code: str
    source: str
    stack: str
    message: str
    commit: str = ""
    subject: str = ""
    place: str = ""
    choices: tuple[ChoiceView, ...] = ()
    since: str | None = None
    until: str | None = None
    needs_user: bool = False
    is_next: bool = False
