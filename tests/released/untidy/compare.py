"""Decides whether a stack or an application fares worse than on the previous release. Pure, apart from reading the stacks."""

from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import yaml

STACKS = yaml.safe_load(Path(__file__).with_name("stacks.yaml").read_text())
STEPS = ("release", "restart", "drain", "lost node")

BRIEF_SECONDS = 25
"""The delay that is no wait yet. It allows for the 10 seconds that a guess may cost each of two replicas."""

REQUESTS_PER_SECOND = 5
SLOW_SECONDS = 2
"""An answer takes milliseconds, and a busy machine adds less than this. A program takes longer than this to load."""

EXTRA_REQUESTS = 2 * REQUESTS_PER_SECOND
"""The failed or slow requests that are no regression yet. Two starts of a container differ by up to two seconds."""

STRAY_FAILURES = 2
"""The limit instead, if the old version disturbed no request. Chance decides whether one or two meet a process as it ends."""

EXTRA_SHARE = 0.5
"""The part by which an outage may also grow. It consists of builds, stops and starts, which vary that much under load."""

TIMEOUT_EXIT_CODE = 4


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


class Experience(NamedTuple):
    """What the visitors and the owner of an application have met in a step.

    `seconds` is the time that the release took, or None if there was none. `failures` counts requests by their error.
    A person must act if the site `is_down` afterwards, or if a good commit `is_stuck`. The losses name the steps whose
    confirmed rows or uploads are now missing, and are None if the site can't list them. `warned` has the folders outside
    volumes of which the command has warned, and `rescuable` the dropped ones whose files an ended container still has.
    """

    exit_code: int
    seconds: int | None
    requests: int
    failures: dict[str, int]
    slow: int
    is_down: bool
    is_stuck: bool
    lost_rows: frozenset[str] | None
    lost_uploads: frozenset[str] | None
    ports: frozenset[int]
    warned: frozenset[str] = frozenset()
    rescuable: frozenset[str] = frozenset()

    @property
    def failed(self):
        return sum(self.failures.values())

    @property
    def losses(self):
        return {"rows": self.lost_rows, "uploads": self.lost_uploads}

    def describe(self):
        parts = [] if self.seconds is None else [f"exit {self.exit_code}", f"{self.seconds} s"]
        parts += [f"{self.requests} requests", f"{self.failed} failed", f"{self.slow} slow", f"ports {_join(self.ports)}"]
        if self.is_down:
            parts.append("down")
        if self.is_stuck:
            parts.append("not deployed")
        parts += [f"lacks {kind} of {len(steps)} steps" for kind, steps in self.losses.items() if steps]
        return ", ".join(parts)


class WrongResult(NamedTuple):
    """A result of the previous release that did `harm`, and the `regressions` that its correction may cause.

    `stack` names a stack or an application.
    """

    stack: str
    steps: tuple[str, ...]
    regressions: tuple[str, ...]
    harm: str


WRONG_RESULTS: tuple[WrongResult, ...] = ()
"""What the previous release did wrong. Empty this when a release is recorded."""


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


def align_held_releases(old, new):
    """Return the old version's experiences, with the requests that a release disturbed at the step where the checkout makes it.

    If only the checkout holds a commit, its next step deploys that one too.
    """
    aligned = dict(old)
    for name in {name for name, _step in old}:
        for held, following in pairwise(key for key in old if key[0] == name):
            if new[held].is_stuck and not old[held].is_stuck:
                early, late = aligned[held], aligned[following]
                aligned[held] = early._replace(failures={}, slow=0)
                failures = Counter(early.failures) + Counter(late.failures)
                aligned[following] = late._replace(failures=failures, slow=early.slow + late.slow)
    return aligned


def compare_experiences(old, new):
    """Return the ways in which the experience `new` is worse than `old`, each with its details."""
    found = {}
    if new.is_down and not old.is_down:
        found["stays down"] = "the site fails until a person acts"
    if new.is_stuck and not old.is_stuck:
        found["fails"] = f"the commit isn't live until a person acts, exit code {new.exit_code}"
    if old.seconds is not None and not old.is_stuck and new.seconds > old.seconds * (1 + EXTRA_SHARE) + BRIEF_SECONDS:
        found["waits"] = f"{new.seconds} s instead of {old.seconds} s"
    if not old.is_stuck:  # a version that deploys nothing disturbs nobody, and opens no port
        found |= _compare_requests(old, new)
        if opened := new.ports - old.ports:
            found["opens ports"] = _join(opened)
    if closed := old.ports - new.ports:
        found["closes ports"] = _join(closed)
    for kind, steps in new.losses.items():
        if steps and old.losses[kind] is not None and (lost := steps - old.losses[kind]):
            found[f"loses {kind}"] = f"those of {_join(lost, ', ')}"
    return found


def find_harm(step, new):
    """Return the promises that the experience `new` breaks, each with its details. The old version's harm excuses none."""
    found = {f"loses {kind}": f"those of {_join(steps, ', ')}" for kind, steps in new.losses.items() if steps}
    if step.stays_up and new.is_down:
        found["stays down"] = "the site fails until a person acts"
    if step.drops is None:
        return found
    dropped = set(step.drops)
    folders = {"doesn't warn": dropped - new.warned, "warns falsely": new.warned - dropped}
    if not new.is_stuck:  # a commit that is held leaves the files in the running task
        folders["deletes"] = dropped - new.rescuable
    return found | {harm: _join(paths) for harm, paths in folders.items() if paths}


def _compare_requests(old, new):
    found = {}
    was_seamless = old.failed == old.slow == 0
    if _exceeds(new.failed, old.failed) or (was_seamless and new.failed > STRAY_FAILURES):
        errors = ", ".join(f"{count} {error}" for error, count in sorted(new.failures.items()))
        found["fails requests"] = f"{new.failed} of {new.requests} instead of {old.failed} ({errors})"
    if new.slow > old.slow and _exceeds(new.slow + new.failed, old.slow + old.failed):  # slow is better than failed
        found["slows requests"] = f"{new.slow} of {new.requests} instead of {old.slow}"
    return found


def _exceeds(new_count, old_count):
    return new_count > old_count * (1 + EXTRA_SHARE) + EXTRA_REQUESTS


def _join(values, separator=" "):
    return separator.join(map(str, sorted(values)))


def find_obstacle(old, new, *, must_fail=False, drops_files=False, is_last=False):
    """Return why the two experiences of a step can't show that the new version is no worse, or None if they can.

    Holding a commit that `drops_files` is a result, which `find_harm` judges.
    """
    if TIMEOUT_EXIT_CODE in (old.exit_code, new.exit_code):
        return "a release didn't end in time"
    if old.is_stuck and new.is_stuck and not drops_files:
        return "neither version deploys the commit"
    if must_fail and old.exit_code == new.exit_code == 0:
        return "neither version notices that the commit is broken"
    if min(old.requests, new.requests) < EXTRA_REQUESTS:
        return "too few requests were sent"
    for experience in (old, new):
        # A site that is down lists nothing. The next step then finds what this one has lost.
        if None in experience.losses.values() and (is_last or not experience.is_down):
            return "the site doesn't list its rows or uploads"
    return None


def find_faults(old, new, wrong_results, compare=find_regressions):
    """Yield a line for each regression that isn't listed, and for each listed one that is gone.

    `old` and `new` have the results of the previous release and of the checkout, by stack and step.
    """
    for (stack, step), result in old.items():
        found = compare(result, new[stack, step])
        entries = (wrong for wrong in wrong_results if wrong.stack == stack and step in wrong.steps)
        listed = {regression for wrong in entries for regression in wrong.regressions}
        for regression in sorted(found.keys() - listed):
            yield f"{stack}, {step}: {regression}: {found[regression]}"
        for regression in sorted(listed - found.keys()):
            yield f"{stack}, {step}: '{regression}' is listed, but no longer happens"
