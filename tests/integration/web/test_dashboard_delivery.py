"""Tests of the pages that follow a commit to production, in Chromium against a simulated cluster."""

from __future__ import annotations

import itertools

import pytest
from msgspec.structs import replace

from stackd.api.views import PlanView
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import RecordBuildFailure, ReportSource
from stackd.engine.state.model.builds import Build
from stackd.engine.state.model.data_operations import Rehearsal, RehearsalSettings, RehearsalState, StackData
from stackd.engine.state.values import SYSTEM, SkippedCommit, Wait, WaitReason
from stackd.spec.builds.recipe import BuildRecipe
from stackd.spec.stack import ContainerSpec, TaskSpec
from stackd.spec.stack.canary import CanarySettings
from tests.integration.web.delivery_support import BROKEN, NEW, OLD, SUBJECTS, TEXTS, TOOLS, a_cluster, deploy, waiting_at
from tests.support.builders.engine import a_spec, settings
from tests.support.fakes.dashboard_cluster import running_dashboard
from tests.support.needs import AXE

pytestmark = pytest.mark.needs("chromium", "root", "net")


def test_overview_separates_failures_from_decisions_and_filters_stacks_through_the_url(browser):
    with running_dashboard(a_cluster(8)) as server:
        browser.open(server.link(), "1 decision waiting")
        assert browser.run(TEXTS % ".home b") == ["example"]
        (decision,) = browser.run(TEXTS % ".problem.decision h3")
        assert "waiting for approval" in decision
        assert "approval" not in str(browser.run(TEXTS % ".problem.bad"))
        assert browser.run(TEXTS % ".pipeline:first-child .stage a") == [NEW[:7], OLD[:7], NEW[:7]]
        assert browser.run(TEXTS % ".way li") == [
            "staging: done",
            "healthy for 10s: done",
            "approval: needs a decision",
            "production: to come",
        ]
        assert browser.run(TEXTS % ".stack:has(.bad) :is(h3, .state, .commit code)") == [
            "wiki",
            "Deployment failed",
            TOOLS[:7],
            BROKEN[:7],
        ]
        assert browser.run(TEXTS % ".stacks th") == ["staging", "production"]
        assert browser.run(TEXTS % ".stacks tr:last-child :is(h3, .running code)") == ["shop-staging", NEW[:7], "shop", OLD[:7]]

        browser.run("document.querySelector('select').focus()")
        browser.press("ArrowDown")
        browser.wait_for("Applications 3 of 8")
        assert browser.run("[location.hash, document.activeElement.name]") == ["#/?environment=production", "environment"]
        browser.visit("?source=tools&health=issues", "Applications 1 of 8")
        assert browser.run(TEXTS % ".stack h3") == ["wiki"]
        browser.visit("?source=gone", "No stack matches")
        assert SUBJECTS[OLD] not in browser.visit("history?source=staging", SUBJECTS[NEW])
        assert browser.console == []


def test_deployment_and_stack_pages_show_the_failure_the_commit_and_the_dependencies(browser):
    cluster = a_cluster(8)
    drill = Rehearsal(id="1", stack="shop", settings=RehearsalSettings(), principal=SYSTEM, started_at=cluster.now)
    drill = replace(drill, state=RehearsalState.PASSED, finished_at=cluster.now)
    cluster.put(replace(cluster.view.stacks.get("shop"), data=StackData(drill=drill)))
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        assert "wiki_web." in browser.visit(f"deployment/tools/{BROKEN}", "Failed tasks")
        assert browser.run("document.querySelector('.facts a').href") == f"https://git.example.com/ops/apps/commit/{BROKEN}"
        browser.visit(f"deployment/production/{NEW}", "Approve…")
        browser.visit(f"deployment/staging/{BROKEN}", "No deployment of")
        browser.visit(f"deployment/staging/{NEW}", "Pulling images")
        assert "passed" in browser.visit("stack/shop", "Last rehearsals")
        assert sorted(browser.run(TEXTS % ".topology .visually-hidden")) == [", uses db", ", uses shop_data", ", uses web"]
        browser.activate("Sign out")
        browser.wait_for("To sign in")


def test_grid_shows_the_running_versions_and_a_stack_lists_its_releases(browser):
    cluster = a_cluster(8)
    deploy(cluster, "staging", TOOLS, {"blog-staging": [("web", a_spec("example.com:5000/team/app:2"), settings(2))]})
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        assert browser.run(TEXTS % ".stacks tr:nth-child(2) .images") == ["app:2", "app:1"]
        browser.visit("stack/blog-staging", "Roll back to 1")
        assert browser.run(TEXTS % ".releases .images") == ["app:2", "app:1"]
        assert browser.console == []


@pytest.mark.long
@pytest.mark.parametrize("phase", ["building", "build failed"])
def test_a_commit_shows_the_phase_of_its_build(browser, phase):
    cluster = a_cluster(8)
    commit = "5b" * 20
    recipe = BuildRecipe(context="", dockerfile="Dockerfile")
    build = Build(source="tools", stack="notes", inputs="1", commit=commit, services=("web",), recipe=recipe)
    wait = Wait(stack="notes", reason=WaitReason.BUILD, build=build.key, why=build.subject)
    cluster.put(replace(cluster.view.sources.get("tools"), builder="node1"))
    cluster.put(build)
    passed = (SkippedCommit(commit=commit),)
    cluster.submit(ReportSource(name="tools", seen=commit, progress=waiting_at(wait), passed=passed))
    if phase == "build failed":
        cluster.submit(RecordBuildFailure(build=build.key, attempt=0, error="it broke", principal=SYSTEM))
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        gate = "building notes_web for" if phase == "building" else "the build of notes_web has failed for"
        assert gate in " ".join(browser.run(TEXTS % ".gate"))
        assert phase.capitalize() in browser.run(TEXTS % ".state")
        browser.visit(f"deployment/tools/{commit}", "Whole log: stackd logs notes --build --commit 5b5b5b5b")
        assert browser.run(TEXTS % ".title .badge") == [phase]
        assert browser.console == []
    if phase == "building":
        cluster.put(replace(cluster.view.sources.get("tools"), builder="gone"))
        with running_dashboard(cluster) as server:
            browser.open(server.link(), "waiting for the build of notes_web: its builder is unknown")


def test_sources_say_what_a_commit_waits_for(browser):
    cluster = a_cluster(8)
    cluster.put(replace(cluster.view.sources.get("production"), after_time_ns=HOUR))
    recipe = BuildRecipe(context="", dockerfile="Dockerfile")
    cluster.put(Build(source="tools", stack="notes", inputs="1", commit=OLD, services=("web",), recipe=recipe))
    waits = (
        Wait(stack="wiki", reason=WaitReason.WINDOW, until=cluster.now + HOUR),
        Wait(stack="grafana", reason=WaitReason.IMAGE, image="grafana:12"),
        Wait(stack="notes", reason=WaitReason.BUILD, build="tools/notes/1"),
    )
    deploy(cluster, "tools", TOOLS, {"grafana": [("web", a_spec("app:2"), settings(2, canary=CanarySettings()))]})
    cluster.submit(ReportSource(name="tools", seen=OLD, progress=waiting_at(*waits)))
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        gates = "\n".join(browser.run(TEXTS % ".gate"))
        for line in (
            f"waits for staging ({NEW[:7]}, 59 minutes left)",
            "changes to wiki are waiting for their deployment window: the window opens at ",
            "is waiting for the image grafana:12",
            "is waiting for the build of notes_web",
            "the canary of grafana_web is running",
        ):
            assert line in gates
        assert browser.run(TEXTS % ".way li")[1:3] == ["healthy for 1h: in progress", "approval: to come"]
        browser.visit(f"deployment/production/{NEW}", "waits for staging")


@pytest.mark.long
@pytest.mark.needs("axe")
@pytest.mark.parametrize("stacks", [1, 8, 200])
def test_pages_fit_the_screen_and_have_no_serious_accessibility_violation(browser, stacks, tmp_path):
    """Leaves a screenshot of each page in `tmp_path`."""
    views = {"": "Applications"}
    if stacks == 8:
        views |= {f"deployment/tools/{BROKEN}": "Timeline", "stack/shop": "Placement", "history": "Result"}
        views |= {"nodes": "2 nodes", "names": "Requests/s", "volumes": "Cluster state", "events": "Failures"}
    serious = """axe.run({resultTypes: ['violations'], preload: false}).then(found => found.violations
        .filter(one => ['serious', 'critical'].includes(one.impact)).map(one => `${one.id}: ${one.nodes[0].html}`))"""
    found = []

    def check(name):
        for (width, height), scheme in itertools.product(((1280, 900), (390, 844)), ("light", "dark")):
            browser.resize(width, height)
            browser.prefer(scheme)
            browser.screenshot(tmp_path / f"{name}-{width}-{scheme}.png", whole=name != "dialog")
            found.extend((name, width, scheme, one) for one in browser.run(serious))
            assert browser.run("document.documentElement.scrollWidth <= innerWidth"), (name, width)
        browser.resize(1280)

    with running_dashboard(a_cluster(stacks), lines=["listening on port 80"]) as server:
        browser.open(server.link(), f"Applications {stacks}")
        browser.run(f"{AXE.read_text()}; null")
        for view, text in views.items():
            browser.visit(view, text)
            check(view.partition("/")[0] or "overview")
        if stacks == 200:
            assert len(browser.run(TEXTS % ".stack h3")) == 22
            browser.activate("Show all 198")
            browser.wait_for("shop-staging")
            assert browser.run("scrollTo(0, 3000); document.querySelector('.home').getBoundingClientRect().top") >= 0
        if stacks == 8:
            server.plan = PlanView(base_version=1, changes=True, services=(), prune=(), outline=("a long line " * 20,))
            browser.visit("", "Applications")
            browser.activate("Approve…")
            browser.wait_for("a long line")
            check("dialog")
    assert found == []


def test_deployment_has_a_line_for_each_changed_variable(browser):
    cluster = a_cluster(1)
    for commit, env in ((TOOLS, ("MODE=live", "SMTP_HOST=mail")), (NEW, ("CDN=a", "MODE=sandbox"))):
        spec = TaskSpec(container=ContainerSpec(image="app:1", env=env))
        deploy(cluster, "production", commit, {"blog": [("web", spec, settings())]})
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        browser.visit(f"deployment/production/{NEW}", "SMTP_HOST")
        assert browser.run("document.querySelector('.entries').innerText") == "CDN added\nMODE changed\nSMTP_HOST removed"
