"""The comparison passes a correct deployment, and names each kind of wrong one."""

from dataclasses import replace

import pytest

from tests.history.compare import (
    Kind,
    Observation,
    Plan,
    Process,
    Service,
    Stack,
    Verdict,
    advance,
    judge_commit,
    judge_exit_code,
    result_of,
)

pytestmark = pytest.mark.quick

WEB = frozenset({"shop_web"})
REPLACES = Plan(changed=WEB, restarted=WEB)
SKIPS = Plan(waiting=frozenset({"shop"}))


def a_service(image="web:1", config="a", **fields):
    return Service(image=image, task={"image": image, "config": config, "data": fields.get("data")}, **fields)


def shop(service):
    return {"shop": Stack({"shop_web": service})}


def task(number, image="web:1", **fields):
    return Process(str(number), "shop_web", image, **fields)


def observed(before, after, ended=()):
    return Observation(frozenset(before), frozenset({*after, *ended} - {*before}), frozenset(after))


def kinds(deployed, wanted, plan, observation):
    return [verdict.kind for verdict in judge_commit(deployed, wanted, plan, observation)]


V1 = shop(a_service())
V2 = shop(a_service("web:2"))
NEW_CONFIG = shop(a_service(config="b"))
NEW_LABEL = shop(a_service(settings={"deploy": {"labels": {"team": "sales"}}}))
SCALED = shop(a_service(replicas=2))
UNTOUCHED = observed([task(1)], [task(1)])
RESTARTED = observed([task(1)], [task(2)])
UPDATED = observed([task(1)], [task(2, "web:2")])


def test_a_service_that_is_rightly_left_alone_gets_no_verdict():
    assert kinds(V1, V1, Plan(), UNTOUCHED) == []


@pytest.mark.parametrize(
    ("deployed", "wanted", "plan", "observation"),
    [
        (V1, V2, REPLACES, UPDATED),
        (V1, NEW_CONFIG, REPLACES, RESTARTED),
        (V1, NEW_LABEL, Plan(changed=WEB), UNTOUCHED),
        (V1, SCALED, REPLACES, observed([task(1)], [task(1), task(2)])),
        ({}, V1, REPLACES, observed([], [task(1)])),
        (V1, {}, REPLACES, observed([task(1)], [])),
    ],
)
def test_a_change_on_which_files_plan_and_processes_agree_is_deployed(deployed, wanted, plan, observation):
    assert kinds(deployed, wanted, plan, observation) == [Kind.DEPLOYED]


@pytest.mark.parametrize(
    ("wanted", "observation"),
    [
        (V1, RESTARTED),
        (NEW_LABEL, RESTARTED),
        (SCALED, observed([task(1)], [task(2), task(3)])),
        (NEW_CONFIG, observed([task(1)], [task(3)], ended=[task(2)])),
    ],
)
def test_a_needless_restart_is_found_even_if_the_plan_announces_it(wanted, observation):
    assert kinds(V1, wanted, REPLACES, observation) == [Kind.RESTARTED]


@pytest.mark.parametrize("observation", [RESTARTED, observed([task(1)], [task(1)], ended=[task(2, "web:2")])])
def test_a_return_to_the_old_image_is_a_revert(observation):
    assert kinds(V1, V2, REPLACES, observation) == [Kind.REVERTED]


def test_a_new_task_with_an_old_variable_is_a_revert():
    wanted = shop(replace(a_service(config="b"), environment={"MODE": "new"}))
    observation = observed([task(1)], [task(2, environment={"MODE": "old"})])
    assert kinds(V1, wanted, REPLACES, observation) == [Kind.REVERTED]


@pytest.mark.parametrize(("wanted", "plan"), [(V2, SKIPS), (V2, REPLACES), (NEW_LABEL, SKIPS), ({}, SKIPS)])
def test_a_stack_that_stays_behind_without_a_cause_is_held(wanted, plan):
    assert kinds(V1, wanted, plan, UNTOUCHED) == [Kind.HELD]


@pytest.mark.parametrize("wanted", [V2, NEW_CONFIG, NEW_LABEL, SCALED, {}])
def test_a_change_that_neither_plan_nor_processes_have_is_missed(wanted):
    assert kinds(V1, wanted, Plan(), UNTOUCHED) == [Kind.MISSED]


@pytest.mark.parametrize(
    ("wanted", "plan", "observation"), [(V2, Plan(), UPDATED), (V1, REPLACES, UNTOUCHED), (NEW_LABEL, REPLACES, UNTOUCHED)]
)
def test_a_plan_that_differs_from_a_correct_deployment_is_found(wanted, plan, observation):
    assert kinds(V1, wanted, plan, observation) == [Kind.MISPLANNED]


def test_a_renamed_volume_excuses_the_hold_of_its_own_stack_only():
    def stacks(volume, blog_data):
        blog = Stack({"blog_web": a_service(data=blog_data)})
        return {"blog": blog, **shop(a_service(data={"/data": volume}))}

    running = [task(1), Process("2", "blog_web", "web:1")]
    plan = Plan(waiting=frozenset({"blog", "shop"}))
    found = kinds(stacks("old", {}), stacks("new", {"/data": "posts"}), plan, observed(running, running))
    assert found == [Kind.HELD, Kind.REFUSED]


@pytest.mark.parametrize(
    ("data", "kind"),
    [({"/media": "new"}, Kind.REFUSED), ({"/media": "old"}, Kind.HELD), ({"/data": "old", "/media": "new"}, Kind.HELD)],
)
def test_a_volume_at_another_path_excuses_a_hold_only_if_it_replaces_one(data, kind):
    assert kinds(shop(a_service(data={"/data": "old"})), shop(a_service(data=data)), SKIPS, UNTOUCHED) == [kind]


def test_a_port_conflict_excuses_the_newcomer_but_not_the_owner():
    ports = frozenset({(80, "tcp")})
    wanted = {"blog": Stack({"blog_web": a_service(ports=ports)}), **shop(a_service("web:2", ports=ports))}
    plan = Plan(waiting=frozenset({"blog", "shop"}))
    assert kinds(shop(a_service(ports=ports)), wanted, plan, UNTOUCHED) == [Kind.REFUSED, Kind.HELD]


@pytest.mark.parametrize(("observation", "result"), [(UNTOUCHED, Kind.REFUSED), (UPDATED, Kind.UNJUDGED)])
def test_a_commit_that_docker_rejects_never_counts_as_deployed(observation, result):
    assert result_of(judge_commit(V1, {"shop": Stack(error="unknown key")}, Plan(), observation)) == result


def test_a_held_service_is_compared_with_its_old_version_in_the_next_commit():
    assert advance(V1, V2, judge_commit(V1, V2, SKIPS, UNTOUCHED)) == V1
    assert advance(V1, V2, judge_commit(V1, V2, REPLACES, UPDATED)) == V2


@pytest.mark.parametrize(
    ("code", "refused", "breaks_a_stack", "is_wrong"),
    [(0, "", False, False), (6, "", True, False), (1, "shop", False, False), (0, "", True, True), (1, "blog", False, True)],
)
def test_the_exit_code_must_describe_the_stacks_that_the_commit_changes(code, refused, breaks_a_stack, is_wrong):
    verdicts = [Verdict(Kind.REFUSED, refused)] if refused else []
    assert bool(judge_exit_code(code, verdicts, {"shop"}, breaks_a_stack=breaks_a_stack)) == is_wrong
