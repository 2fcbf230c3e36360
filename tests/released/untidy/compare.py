"""Decides whether a stack fares worse on the checkout than on an earlier release. Pure, apart from reading the stacks."""

from pathlib import Path
from typing import NamedTuple

import yaml

STACKS = yaml.safe_load(Path(__file__).with_name("stacks.yaml").read_text())
STEPS = ("release", "restart", "drain", "lost node")

BRIEF_SECONDS = 25
"""The delay that is no wait yet. It allows for the 10 seconds that a guess may cost each of two replicas."""


class Result(NamedTuple):
    """The result of a step.

    `seconds` is the time until its command had ended and all programs worked, or None if they never did. `problems` has the
    texts of the lasting problems, by their kind and subject.
    """

    exit_code: int
    seconds: int | None
    problems: dict[str, str]

    @property
    def has_worked(self):
        return self.exit_code == 0 and self.seconds is not None


class WrongResult(NamedTuple):
    """A result of an earlier release that did `harm`, and the `regressions` that its correction may cause."""

    commit: str
    stack: str
    steps: tuple[str, ...]
    regressions: tuple[str, ...]
    harm: str


WRONG_RESULTS = (
    WrongResult(
        "b6e8b90",
        "debugger-opened-once",
        ("release",),
        ("waits",),
        harm="It replaced the second replica before the first had proven the version, so a crash at the start took both down.",
    ),
    WrongResult(
        "b6e8b90",
        "lock-holder",
        ("release", "restart"),
        ("waits",),
        harm="It stopped the old task for any silent successor. A slow or hung one took the service down, with exit code 0.",
    ),
    WrongResult(
        "b6e8b90",
        "database-in-a-folder",
        ("drain", "lost node"),
        ("stays down", "waiting of shop_db"),
        harm="It started the database on another node in an empty folder, which then took writes in place of the real data.",
    ),
    *(
        WrongResult(
            commit,
            "inner-metrics-switched-off",
            ("release",),
            ("waits",),
            harm="It took a silent successor for ready. One that crashed while loading took the site down, with exit code 0.",
        )
        for commit in ("b6e8b90", "af0cc85")
    ),
)


def find_regressions(old, new):
    """Return the ways in which the result `new` is worse than `old`, each with its details."""
    found = {}
    if new.exit_code and not old.exit_code:
        found["fails"] = f"exit code {new.exit_code}"
    if old.seconds is not None and new.seconds is None:
        found["stays down"] = f"it took {old.seconds} s"
    elif old.seconds is not None and new.seconds > old.seconds + BRIEF_SECONDS:
        found["waits"] = f"{new.seconds} s instead of {old.seconds} s"
    if old.has_worked or not new.has_worked:  # a warning in place of a failure is no regression
        found |= {problem: text for problem, text in new.problems.items() if problem not in old.problems}
    return found


def find_faults(commit, old, new, wrong_results=WRONG_RESULTS):
    """Yield a line for each regression that isn't listed, and for each listed one that is gone.

    `old` and `new` have the results of the release `commit` and of the checkout, by stack and step.
    """
    for (stack, step), result in old.items():
        found = find_regressions(result, new[stack, step])
        entries = (wrong for wrong in wrong_results if (wrong.commit, wrong.stack) == (commit, stack) and step in wrong.steps)
        listed = {regression for wrong in entries for regression in wrong.regressions}
        for regression in sorted(found.keys() - listed):
            yield f"{stack}, {step}, compared with {commit}: {regression}: {found[regression]}"
        for regression in sorted(listed - found.keys()):
            yield f"{stack}, {step}, compared with {commit}: '{regression}' is listed, but no longer happens"
