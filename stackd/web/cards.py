"""The problems of `stackd status` as the dashboard's cards, in the same order and with the buttons that end them. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import msgspec

from stackd.api.views import ProblemView, ReasonView, StatusView
from stackd.api.views.problem_folding import fold_problems, mark_of

_STATUS_OF_MARK = {"problem": "bad", "progress": "progress", "warning": "warn"}
_DECISIONS = ("approval", "canary", "held-back")

_ACTIONS = {
    "paused": ("rollback", "resume"),
    "canary": ("resume", "rollback"),
    "given-up": ("restart", "rollback"),
    "held-back": ("prune",),
    "approval": ("approve",),
    "held": ("retry",),
    "suspended": ("follow",),
}
"""The actions of `actions.js` that each kind of problem offers."""

_COMMIT_LINKS = {
    **dict.fromkeys(("build", "build-failed"), "Build log"),
    **dict.fromkeys(("held", "stack-held", "revert-failed"), "Deployment"),
    **dict.fromkeys(("approval", "window", "image", "stack-order"), "Changes"),
}


class Cause(msgspec.Struct, frozen=True):
    """One reason for a problem, and the ways to settle it if a person has to choose."""

    text: str
    choices: tuple[str, ...] = ()


class Card(msgspec.Struct, frozen=True, kw_only=True):
    """A problem as the page shows it.

    - `status`: bad | decision | progress | warn.
    - `causes`, `hint`: the problem's `why` and `next`, with each choice on its own line.
    - `commit_link`: the label of the link to the problem's commit, or "".
    - `awaited_stack`: the stack for which its change waits, or "".
    """

    problem: ProblemView
    status: str
    causes: tuple[Cause, ...]
    hint: str
    actions: tuple[str, ...]
    commit_link: str
    awaited_stack: str
    consequences: tuple[Card, ...]


def cards_of(status: StatusView) -> tuple[Card, ...]:
    awaited = {wait.stack: wait.other for source in status.sources for wait in source.waits if wait.other}
    errors: defaultdict[tuple[str, str], list[ReasonView]] = defaultdict(list)
    for source in status.sources:
        for reason in source.reasons:
            if reason.stack and reason.kind in ("error", "data"):
                errors[source.name, reason.stack].append(reason)

    def card(problem: ProblemView, consequences: tuple[ProblemView, ...] = ()) -> Card:
        causes = _causes(problem, errors[problem.source, problem.stack])
        hint = "" if problem.build else problem.next
        if len(problem.choices) > 1:
            causes = (Cause(problem.why, problem.choices),)
            hint = ""
        return Card(
            problem=problem,
            status=status_of(problem),
            causes=causes,
            hint=hint,
            actions=card_actions(problem),
            commit_link=_COMMIT_LINKS.get(problem.kind, "") if problem.revision else "",
            awaited_stack=awaited.get(problem.stack, "") if problem.kind == "stack-order" else "",
            consequences=tuple(map(card, consequences)),
        )

    return tuple(card(*folded) for folded in fold_problems(status.problems or ()))


def status_of(problem: ProblemView) -> str:
    return "decision" if problem.kind in _DECISIONS else _STATUS_OF_MARK[mark_of(problem)]


def _causes(problem: ProblemView, errors: Sequence[ReasonView]) -> tuple[Cause, ...]:
    """Return the `errors` of a skipped stack, each with its choices. Any other problem has one text."""
    if problem.kind != "source" or not errors:
        return (Cause(problem.why),)
    return tuple(
        Cause(": ".join(filter(None, (reason.place, reason.message))), tuple(choice.text for choice in reason.choices))
        for reason in errors
    )


def card_actions(problem: ProblemView) -> tuple[str, ...]:
    if problem.is_ended_by_sync:
        return ("sync",)
    is_undone = problem.is_undone_by_rollback
    may_roll_back = problem.follows_update if problem.kind == "failing" else is_undone
    actions = _ACTIONS.get(problem.kind, ("rollback",) if may_roll_back else ())
    if problem.needed_stack_down and problem.kind != "canary":  # there the button aborts a release that waits for a verdict
        return tuple(action for action in actions if action != "rollback")
    if is_undone or problem.rolls_back_stack:
        return tuple("release" if action == "rollback" else action for action in actions)
    return actions
