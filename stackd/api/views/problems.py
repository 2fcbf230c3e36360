"""Views of problems and warnings."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.views.base import View

ACT, KNOW = "act", "know"
"""The levels of a problem: the user must act, or should know."""

NETWORK_PROBLEM = "network"
"""The `kind` of a problem with a node's networks or executor, such as a blocked path or a reduced mode."""

OUTSIDE_VOLUMES = "outside-volumes"
"""The `kind` of the warning that a service keeps files outside its volumes."""

KILLED = "killed"
UNDONE_ROLLBACK = "undone-rollback"
OLDER_COMMIT = "older-commit"
NOTICES = (KILLED, UNDONE_ROLLBACK, OLDER_COMMIT)
"""The kinds that say what a change has killed or undone. Nothing is failing, and only that change's result repeats them."""

CLEAR_TEXT = "net.encryption.off"
"""The `code` of the problem that the tasks' traffic crosses public networks unencrypted."""

NEW_NEEDS = "launch.new"
"""The code of the warning about what a commit has brought to a launched stack."""

NEW_NEEDS_HINT = "with the change committed, run `stackd launch` in the checkout, which settles only the new points"

OUTAGE_PREFIX = "outage-"
"""The start of the `failure` of problems that the outage of a needed stack links, and not a release."""

Remedies = tuple[str, ...]
"""The ways to end a problem, the likeliest first."""


CLOSED_PORTS = "closed-ports"
"""Kind of the warning about the ports that a release closes."""


class ProblemView(View, frozen=True, kw_only=True):
    """A problem in the cluster. `what` and `why` together form a sentence.

    - `level`: act (needs an operator) | know (harmless, or may resolve itself).
    - `kind`: failing | given-up | waiting | underway | paused | frozen | rolled-back | by-hand | starting | port for services,
      otherwise node | source | held-back | warning. `code` is the error code.
    - `evidence`: what a task printed: the end of its log, then the output of its failing health check.
    - `task`: the name of that task. `exit_code` and `failed_check` are its own, and `memory_limit_bytes` is the limit at which
      it ran out of memory. `follows_update`: it began to fail soon after an update, so a rollback may help.
    - `rolls_back_stack`: the way back is the rollback of the stack, and not of the service alone.
    - `effect`: what still works and what doesn't. `next` is the likeliest remedy.
    - `revision`: the subject's current commit. `file` and `line` locate that commit's change to the subject.
    - `source`: the git source that the subject is deployed from, if any.
    - `expected`: an operator has asked for this state, or it is only a guess, so it is not notified.
    - `remind_daily`: it is notified again every day.
    - `failure`: an ID that the problems of one failed release share. It begins with the ID of the release's revision. One of
      them describes the failure, and each other `is_consequence`. So it is with the outage of a stack that others need.
    - `build`: identifies the build that a builder is to run.
    - `down`: the routes that visitors can't use because of it. `what` begins with them.
    """

    level: str
    kind: str
    subject: str
    what: str
    why: str = ""
    since: str | None = None
    evidence: tuple[str, ...] = ()
    next: str = ""
    stack: str = ""
    code: str = ""
    revision: str = ""
    file: str = ""
    line: int = 0
    effect: str = ""
    source: str = ""
    expected: bool = False
    remind_daily: bool = False
    task: str = ""
    exit_code: int | None = None
    failed_check: str = ""
    memory_limit_bytes: int = 0
    follows_update: bool = False
    rolls_back_stack: bool = False
    failure: str = ""
    is_consequence: bool = False
    build: str = ""
    down: tuple[str, ...] = ()
    is_provisional: bool = False
    """True while other updates of its failing release go on, so that `effect` can't say yet what runs afterwards."""
    other_steps: tuple[str, ...] = ()
    """The remedies that are less likely than `next`. `stackd why` prints them."""
    is_ended_by_sync: bool = False
    """`next` is a sync of the whole source."""
    needed_stack_down: str = ""
    """A stack that `stack` needs, and that is down. Meanwhile no rollback is advised."""
    choices: tuple[str, ...] = ()
    """If a person has to choose, each of the ways that `next` joins in one line."""

    @property
    def is_undone_by_rollback(self) -> bool:
        """Return True if the rollback of its stack ends the failed release that has caused it."""
        if self.needed_stack_down or self.failure.startswith(OUTAGE_PREFIX):
            return False
        return bool(self.failure) and (self.rolls_back_stack or self.kind == "unavailable")

    @property
    def remedies(self) -> Remedies:
        return (self.next, *self.other_steps)

    def with_remedies(self, *remedies: str) -> ProblemView:
        """Replace all remedies. The likeliest comes first, and empty or repeated ones are left out."""
        steps = tuple(dict.fromkeys(filter(None, remedies)))
        likeliest = steps[0] if steps else ""
        return replace(self, next=likeliest, other_steps=steps[1:], choices=self.choices if likeliest == self.next else ())

    def with_choices(self, *choices: str) -> ProblemView:
        return replace(self, next="; or ".join(choices), choices=choices)


class WarningView(View, frozen=True, kw_only=True):
    """A warning about something that hasn't failed but needs the user's attention."""

    message: str
    hint: str
    kind: str = ""
