"""The verdicts on what the visitors of two copies of an application have met."""

import pytest

from tests.released.untidy.compare import (
    Experience,
    WrongResult,
    align_held_releases,
    compare_experiences,
    find_faults,
    find_harm,
    find_obstacle,
)
from tests.released.untidy.histories import Step

GOOD = Experience(
    exit_code=0,
    seconds=20,
    requests=200,
    failures={},
    slow=0,
    is_down=False,
    is_stuck=False,
    lost_rows=frozenset(),
    lost_uploads=frozenset(),
    ports=frozenset({2377}),
)
DOWN = GOOD._replace(exit_code=5, is_down=True, lost_rows=None, lost_uploads=None)
STUCK = GOOD._replace(exit_code=5, seconds=2, is_stuck=True)


def with_requests(failed=0, slow=0):
    return GOOD._replace(failures={"status 502": failed}, slow=slow)


@pytest.mark.parametrize(
    ("new", "regression"),
    [
        (DOWN, "stays down"),
        (STUCK, "fails"),
        (GOOD._replace(seconds=90), "waits"),
        (with_requests(failed=14), "fails requests"),
        (with_requests(slow=21), "slows requests"),
        (GOOD._replace(lost_rows={"code"}), "loses rows"),
        (GOOD._replace(lost_uploads={"code"}), "loses uploads"),
    ],
)
def test_only_a_change_for_the_worse_is_a_regression(new, regression):
    assert list(compare_experiences(GOOD, new)) == [regression]
    assert compare_experiences(new, new) == compare_experiences(new, GOOD) == {}


@pytest.mark.parametrize(
    ("while_held", "afterwards", "faults"),
    [(0, 17, []), (0, 40, ["shop, choice: slows requests"]), (17, 17, ["shop, code: slows requests"])],
)
def test_held_release_may_disturb_as_many_requests_but_only_once_it_is_deployed(while_held, afterwards, faults):
    old = {("shop", "code"): with_requests(slow=17), ("blog", "code"): GOOD, ("shop", "choice"): GOOD}
    new = old | {("shop", "code"): STUCK._replace(slow=while_held), ("shop", "choice"): with_requests(slow=afterwards)}
    held = WrongResult("shop", ("code",), ("fails",), harm="It dropped files.")
    found = find_faults(align_held_releases(old, new), new, [held], compare_experiences)
    assert [fault.rpartition(": ")[0] for fault in found] == faults


def test_ports_must_neither_open_nor_close():
    assert compare_experiences(GOOD, GOOD._replace(ports={6379})) == {"opens ports": "6379", "closes ports": "2377"}


@pytest.mark.parametrize(
    ("old", "new", "is_worse"), [(0, 2, False), (0, 3, True), (2, 13, False), (40, 70, False), (40, 71, True)]
)
def test_the_tolerance_grows_with_the_outage_that_both_have(old, new, is_worse):
    assert bool(compare_experiences(with_requests(failed=old), with_requests(failed=new))) == is_worse


def test_a_slow_request_is_better_than_a_failed_one():
    assert compare_experiences(with_requests(failed=30), with_requests(slow=30)) == {}
    assert list(compare_experiences(with_requests(slow=30), with_requests(failed=30))) == ["fails requests"]


def test_a_loss_that_both_have_hides_no_other():
    old = GOOD._replace(lost_rows={"code"})
    assert compare_experiences(old, GOOD._replace(lost_rows={"code", "readme"})) == {"loses rows": "those of readme"}


def test_deploying_a_commit_that_was_stuck_may_take_time_but_no_data():
    new = with_requests(slow=30)._replace(seconds=60, ports={2377, 6379}, lost_rows={"code"})
    assert list(compare_experiences(STUCK, new)) == ["loses rows"]


@pytest.mark.parametrize(
    ("old", "new", "is_last"),
    [
        (GOOD._replace(exit_code=4), GOOD, False),
        (STUCK, STUCK, False),
        (GOOD, GOOD._replace(requests=0), False),
        (GOOD, GOOD._replace(lost_rows=None), False),
        (DOWN, DOWN, True),
    ],
)
def test_a_step_that_proves_nothing_is_an_error(old, new, is_last):
    assert compare_experiences(old, new) == {}
    assert find_obstacle(old, new, is_last=is_last)


@pytest.mark.parametrize(("old", "new"), [(GOOD, GOOD), (STUCK, GOOD), (DOWN, DOWN)])
def test_other_steps_are_judged(old, new):
    assert find_obstacle(old, new) is None


def test_both_versions_may_hold_only_a_commit_that_drops_files():
    assert find_obstacle(STUCK, STUCK, drops_files=True) is None
    assert find_obstacle(STUCK, STUCK)


def test_a_broken_commit_must_fail_on_at_least_one_version():
    assert find_obstacle(GOOD, GOOD, must_fail=True)
    assert find_obstacle(GOOD._replace(exit_code=6), GOOD, must_fail=True) is None


def test_a_wrong_result_excuses_a_regression_of_an_application():
    listed = [WrongResult("routed", ("code",), ("fails",), harm="It lost the rows.")]
    old = {("routed", "code"): GOOD, ("routed", "readme"): GOOD}
    [fault] = find_faults(old, dict.fromkeys(old, STUCK), listed, compare_experiences)
    assert fault.startswith("routed, readme: fails")


@pytest.mark.parametrize(
    ("promise", "new", "harm"),
    [
        ({}, GOOD._replace(lost_rows={"code"}), ["loses rows"]),
        ({}, GOOD._replace(lost_uploads={"code"}), ["loses uploads"]),
        ({}, DOWN, []),
        ({"stays_up": True}, DOWN, ["stays down"]),
        ({"drops": ["/media"]}, GOOD, ["doesn't warn", "deletes"]),
        ({"drops": ["/media"]}, GOOD._replace(warned={"/media"}, rescuable={"/media"}), []),
        ({"drops": []}, GOOD._replace(warned={"/cache"}), ["warns falsely"]),
    ],
)
def test_harm_counts_whatever_the_old_version_does(promise, new, harm):
    assert list(find_harm(Step("code", {}, **promise), new)) == harm
