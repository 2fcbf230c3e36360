"""Alerts, `why` and the previews of commands follow `needs` to the platform."""

import json
import re
from dataclasses import asdict

import pytest

from stackd.api.control.service import STATUS
from stackd.api.control.why import WHY, WhyRequest
from stackd.api.rpc.method import Empty
from stackd.api.views.problem_folding import fold_problems
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.values import SYSTEM, Availability
from stackd.manager.deploy.command_plans import plan_commands
from stackd.manager.notify.topics import topics_of
from stackd.web.cards import card_actions
from tests.explore.restores_support import User
from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import NEIGHBOUR, SHAPES, STACK, WEB, Build, Shape, neighbour_files


class OnPlatformWithData(Shape):
    def settings(self):
        return super().settings() | {"stacks": {STACK: {"needs": NEIGHBOUR}}}

    def files(self, release, program):
        return super().files(release, program) | neighbour_files(program, Build(), volume="pages")


@pytest.fixture
def user():
    with simulation(SHAPES["needs"], seed=1, checks=()) as (run, advance):
        yield User(run, advance)


def alerts_within(user, seconds):
    """Return the last urgent message about each subject."""
    alerts = {}
    for _ in range(seconds // 2):
        user.wait(2)
        problems = [problem for problem in user.advance(user.world.call(STATUS, Empty())).problems if not problem.expected]
        topics = topics_of(user.world.cluster.view, (folded.problem for folded in fold_problems(problems)))
        alerts |= {topic.news.subject: topic.news for topic in topics if topic.is_urgent}
    return alerts


def test_an_outage_of_the_platform_is_one_alert_until_its_applications_are_back(user):
    user.world.break_programs(NEIGHBOUR, 55)
    user.world.break_programs("web", 70)
    alerts = alerts_within(user, 50)
    assert "stacks that need blog: app" in alerts["blog_site"].effect
    explained = user.stackd("why app", None)
    assert "app needs blog, where a service is down" in explained
    assert "blog_site" in explained
    assert (alerts | alerts_within(user, 240)).keys() == {"blog_site"}
    assert not user.problems()


@pytest.mark.parametrize("is_platform_down", [True, False])
def test_a_rollback_is_advised_only_beside_a_working_platform(user, is_platform_down):
    user.advance(user.run.play([Step("good")]))
    if is_platform_down:
        user.world.break_programs(NEIGHBOUR, 1000)
    user.world.break_programs("web", 1000)
    user.wait(40)
    explained = user.stackd("why app", None)
    assert ("stackd rollback app" in explained + user.stackd("status", None)) is not is_platform_down
    assert ("check blog first" in explained) is is_platform_down
    problems = user.advance(user.world.call(STATUS, Empty())).problems
    actions = {action for problem in problems if problem.stack == STACK for action in card_actions(problem)}
    assert actions == (set() if is_platform_down else {"release"})


def test_an_application_that_stays_down_gets_its_own_alert(user):
    user.world.break_programs(NEIGHBOUR, 30)
    user.world.break_programs("web", 1000)
    assert alerts_within(user, 240).keys() == {"blog_site", "app_web"}


def test_an_application_that_fails_beside_a_working_platform_is_reported_at_once(user):
    user.wait(120)
    user.world.break_programs("web", 1000)
    assert alerts_within(user, 20).keys() == {"app_web"}


def test_a_drain_and_the_dashboard_name_the_stacks_that_need_the_platform():
    with simulation(OnPlatformWithData("on-platform", replicas=1), seed=1, checks=()) as (run, advance):
        user = User(run, advance)
        assert '"needs": ["blog"]' in json.dumps(advance(run.world.dashboard()))
        (platform,) = run.running(NEIGHBOUR, NEIGHBOUR)
        node = run.world.cluster.nodes[platform.node]
        drain = UpdateNode(id=node.id, principal=SYSTEM, availability=Availability.DRAIN)
        copy = run.world.cluster.managers[0].writer.store.fork()
        assert "    stacks that need blog: app" in plan_commands(copy, [drain], lambda: False).lines
        output = user.stackd(f"plan --without {node.host.description.hostname}", None)
        assert "Stacks that need blog_site: app" in output


def test_a_rollback_with_data_and_a_rehearsal_say_that_they_leave_out_the_platforms_data():
    with simulation(OnPlatformWithData(**asdict(SHAPES["migrated"])), seed=1, checks=()) as (run, advance):
        user = User(run, advance)
        user.play("good")
        for command in ("rollback app", "rollback"):
            assert "app needs blog, whose data is not rolled back" in user.stackd(f"{command} --with-data --dry-run")
        assert "Left out: the data of blog, which app needs." in user.stackd("rehearse app", None)


def follow_hint(user, problem, *options):
    (line,) = re.findall(r"`stackd ([^`]*)`", problem.next)
    return user.stackd(" ".join((line, *options)), None)


def test_the_hint_of_a_change_behind_a_failed_platform_deploys_it(user):
    user.play("only-partner-crash")
    (waiting,) = (
        problem for problem in user.advance(user.world.call(STATUS, Empty())).problems if problem.kind == "stack-order"
    )
    assert waiting.why == "blog was rolled back"
    follow_hint(user, waiting, "--yes")
    assert [process.build for process in user.run.serving()] == [user.run.release.build]


def test_the_hint_of_an_application_leads_to_the_platforms_problem(user):
    user.stackd(f"stop {NEIGHBOUR}")
    explained = user.advance(user.world.call(WHY, WhyRequest(name=WEB)))
    (warning,) = (problem for problem in explained.warnings if problem.kind == "needed-stack")
    assert "blog was stopped" in follow_hint(user, warning)
