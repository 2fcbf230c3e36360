"""Gives two copies of an application the same commits under traffic, after one of them has been upgraded.

Both take each step at the same moment, and get requests until both have finished it. So they share the machine's load, and
their counts of failed requests cover the same time.
"""

import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

from tests.released.releases import PROJECT
from tests.released.untidy.compare import SLOW_SECONDS, Experience, find_harm, find_obstacle
from tests.released.untidy.histories import APPLICATIONS, BROKEN, GOOD, UPGRADE, Step, list_steps
from tests.released.untidy.servers import Servers, images
from tests.released.untidy.visitor import RequestFailed

LOGS = PROJECT / "build/untidy"

RECOVERY_SECONDS = 25
"""How long a site may need after its release has ended: a restart's delay, and the load time of the slowest program."""

MARGIN_SECONDS = 3
"""The traffic before and after each step. It gives the step rows and uploads of its own, and sees the old tasks stop."""


class Replay(NamedTuple):
    """The experiences with the old and the new version by application and step.

    `errors` has the new version's harm, and why any step couldn't be judged.
    """

    old: dict
    new: dict
    errors: list[str]


def replay_all(names, commits, programs, report):
    """Replay the applications side by side. `programs` has the old and the new `stackd`, and `report` gets each step."""
    replay = Replay({}, {}, [])
    interrupted = threading.Event()
    images()  # once, instead of in each thread
    LOGS.mkdir(parents=True, exist_ok=True)

    def run(name):
        step = Step("first deployment", {})
        try:
            with ExitStack() as exits:
                copies = _set_up(name, programs[0], exits)
                steps = [Step(UPGRADE, {}), *list_steps(APPLICATIONS[name], commits)]
                for step in steps:
                    if interrupted.is_set():
                        return
                    old, new = _take_step(copies, step, programs[1])
                    report(name, step.name, old, new)
                    replay.old[name, step.name] = old
                    replay.new[name, step.name] = new
                    for harm, details in find_harm(step, new).items():
                        replay.errors.append(f"{name}, {step.name}: {harm}: {details}")
                    obstacle = find_obstacle(
                        old, new, must_fail=step.kind == BROKEN, drops_files=bool(step.drops), is_last=step is steps[-1]
                    )
                    if obstacle:
                        replay.errors.append(f"{name}, {step.name}: can't be judged: {obstacle}")
        except Exception as error:
            traceback.print_exc()
            reason = str(error).partition("\n")[0]
            replay.errors.append(f"{name}, {step.name} and later: can't be judged: {type(error).__name__}: {reason}")

    with ThreadPoolExecutor(len(names)) as pool:
        try:
            list(pool.map(run, names))
        finally:
            interrupted.set()
    return replay


def _set_up(name, program, exits):
    copies = []
    for side in ("old", "new"):
        log = exits.enter_context((LOGS / f"{name}-{side}.log").open("w", buffering=1))
        copies.append(exits.enter_context(Servers(APPLICATIONS[name], program, log).removed_afterwards()))
    _on_both(copies, Servers.set_up)
    is_working = _on_both(copies, lambda copy: _until(lambda: copy.visitor.is_working("first deployment")))
    assert all(is_working), "the site doesn't work"
    return copies


def _take_step(copies, step, new_program):
    """Return what the visitors of each copy have experienced in a step."""

    def act(copy):
        began = time.monotonic()
        exit_code = 0
        if step.name != UPGRADE:
            exit_code = copy.push(step.files, step.name)
        elif copy is copies[1]:
            copy.upgrade(new_program)
        seconds = round(time.monotonic() - began)
        _until(lambda: copy.visitor.is_working(step.name))
        if exit_code == 0 and step.shows:
            _until(lambda: copy.visitor.sees(step.shows))
        return exit_code, seconds

    over = threading.Event()
    with ExitStack() as exits:
        traffic = [exits.enter_context(copy.visitor.visiting(step.name, over)) for copy in copies]
        time.sleep(MARGIN_SECONDS)
        commands = _on_both(copies, act)
        time.sleep(MARGIN_SECONDS)
    return [_inspect(copy, step, requests, *command) for copy, requests, command in zip(copies, traffic, commands, strict=True)]


def _inspect(copy, step, requests, exit_code, seconds):
    visitor = copy.visitor
    for request in sorted(requests):
        if request.error or request.seconds > SLOW_SECONDS:
            print(f"{step.name} +{request.at:.1f} s: {request.path} took {request.seconds:.1f} s", request.error, file=copy.log)
    is_stuck = False
    if step.kind == GOOD:
        is_stuck = exit_code != 0 or (step.shows != "" and not visitor.sees(step.shows))
    return Experience(
        exit_code=exit_code,
        seconds=None if step.name == UPGRADE else seconds,
        requests=len(requests),
        failures=Counter(request.error for request in requests if request.error),
        slow=sum(request.seconds > SLOW_SECONDS for request in requests if not request.error),
        is_down=not visitor.is_working(step.name),
        is_stuck=is_stuck,
        lost_rows=_find_losses(visitor, "/rows"),
        lost_uploads=_find_losses(visitor, "/uploads"),
        ports=copy.open_ports(),
        warned=copy.warned_folders,
        rescuable=frozenset(path for path in step.drops or () if visitor.uploads_before(step.name) <= copy.kept_files(path)),
    )


def _find_losses(visitor, path):
    try:
        return visitor.find_losses(path)
    except RequestFailed:
        return None


def _on_both(copies, action):
    with ThreadPoolExecutor(len(copies)) as pool:
        return list(pool.map(action, copies))


def _until(condition):
    """Return True as soon as a condition holds, or False after RECOVERY_SECONDS."""
    deadline = time.monotonic() + RECOVERY_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.5)
    return True
