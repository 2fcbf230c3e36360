"""Tests of the pages that follow one application, in Chromium against a simulated cluster."""

import pytest
from msgspec.structs import replace

from stackd.api.control.build_logs import BuildLogView
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RecordBuildFailure, ReportSource, StartOneOff
from stackd.engine.state.model.builds import Build
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, SkippedCommit, Wait, WaitReason
from stackd.engine.state.values.source_previews import PreviewOrigin, PreviewSettings
from stackd.spec.builds.recipe import BuildRecipe
from stackd.spec.stack import ContainerSpec, TaskSpec
from tests.integration.web.delivery_support import BROKEN, NEW, OLD, SUBJECTS, TEXTS, TOOLS, a_cluster, deploy, waiting_at
from tests.support.builders.engine import TEST_USER, settings
from tests.support.fakes.dashboard_cluster import running_dashboard

pytestmark = pytest.mark.needs("chromium", "root", "net")

MARKUP = "<img src=x onerror=document.title=1>"
RECIPE = BuildRecipe(context="", dockerfile="Dockerfile")
BUILD = Build(source="production", stack="shop", inputs="1", commit=NEW, services=("web",), recipe=RECIPE)
LOG = BuildLogView(
    id="1@node1", build=BUILD.key, services="shop_web", commit=NEW, node="host1", started_at=None, state="building"
)


def push(cluster):
    cluster.put(replace(cluster.view.sources.get("production"), builder="node1"))
    cluster.put(BUILD)
    progress = waiting_at(Wait(stack="shop", reason=WaitReason.BUILD, build=BUILD.key, why=BUILD.subject))
    cluster.submit(
        ReportSource(name="production", seen=NEW, progress=progress, passed=(SkippedCommit(commit=NEW, subject=MARKUP),))
    )


def fail_build(cluster):
    cluster.submit(RecordBuildFailure(build=BUILD.key, attempt=0, error="it broke", principal=SYSTEM))


def test_one_page_follows_a_commit_from_before_the_poll_through_its_log_to_a_failed_build(browser):
    with running_dashboard(a_cluster(1)) as server:
        browser.open(server.link(), SUBJECTS[OLD])
        assert browser.run("document.querySelector('.stack .site a').host") == "shop.example.com"
        browser.visit(f"deployment/production/{NEW}", "If you have just pushed")
        server.build_logs[LOG] = lines = [f"first {MARKUP}"]
        server.apply_change(push)
        browser.wait_for(lines[0])
        lines.append("Cannot find module")
        browser.wait_for(lines[1])
        assert browser.run(TEXTS % "h1, .build-log") == [MARKUP, "\n".join(lines) + "\n"]

        browser.visit("", "Applications")
        assert browser.run("document.documentElement.dataset.status") == "progress"
        assert browser.run(TEXTS % ".state, .commit a") == ["Building", f"{OLD[:7]} {SUBJECTS[OLD]}", f"{NEW[:7]} {MARKUP}"]

        server.apply_change(fail_build)
        browser.wait_for("Other remedies")
        browser.run("document.querySelector('details summary').click()")
        browser.wait_for("if the cause is gone")
        browser.activate("Build log")
        assert f"stackd logs shop --build --commit {NEW[:7]}" in browser.wait_for(lines[1])
        assert browser.run(TEXTS % ".steps li")[1:] == ["Build failed", "Deploy not started", "Result not deployed"]
        assert browser.console == []
        assert browser.run("fetch('build-log?first_line=-1').then(response => response.status)") == 400


def test_a_phone_shows_a_failure_and_its_rollback_without_scrolling(browser):
    bottom = "[...document.querySelectorAll('button')].find(one => one.textContent == '%s').getBoundingClientRect().bottom"
    views = {"": "Roll back…", f"deployment/tools/{BROKEN}": "Roll back wiki…", "stack/wiki": "Roll back…"}
    with running_dashboard(a_cluster(8)) as server:
        browser.open(server.link(), "Applications")
        browser.resize(360, 640)
        try:
            for view, button in views.items():
                browser.visit(view, button)
                assert browser.run(bottom % button) <= 640, view
                assert browser.run("document.querySelector('.cause, .outcome').getBoundingClientRect().bottom") <= 640, view
        finally:
            browser.resize(1280)


def test_stack_names_its_variables_and_omits_internal_fields_and_finished_commands(browser):
    cluster = a_cluster(1)
    for commit, together in ((TOOLS, True), (NEW, False)):
        spec = TaskSpec(container=ContainerSpec(image="app:1", env=(f"MODE=private-{together}",)))
        deploy(cluster, "production", commit, {"blog": [("web", spec, settings(stays_together=together))]})
    cluster.submit(StartOneOff(name="blog_web-run-1", service="blog_web", command=("true",), principal=TEST_USER))
    cluster.rounds(10, SECOND)
    cluster.report(cluster.tasks("blog_web-run-1")[0], TaskState.COMPLETE, exit_code=0)
    assert cluster.service("blog_web-run-1").runs.last is not None
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        shown = browser.visit("stack/blog", "stackd secret edit")
        assert browser.run(TEXTS % ".variables li") == ["MODE"]
        assert "MODE changed" in shown
        assert [word for word in ("private", "stays_together", "web-run") if word in shown] == []
        browser.resize(320)
        overflow = browser.run(
            "document.querySelector('.changes span').append('.a_long_key'.repeat(5)); document.body.scrollWidth - innerWidth"
        )
        browser.resize(1280)
        assert overflow <= 0
        assert "Run now" not in browser.visit("stack/blog/blog_web-run-1", "blog / web-run-1")


def test_a_broken_preview_names_its_pull_request_and_raises_no_alarm(browser):
    def break_preview(cluster):
        origin = PreviewOrigin(parent="production", number=7, id="a", settings=PreviewSettings(hosts=("{number}.test",)))
        production = cluster.view.sources["production"]
        cluster.put(replace(production, name="production-pr-7", ref=f"refs/heads/{MARKUP}", preview_of=origin))
        cluster.submit(ReportSource(name="production-pr-7", seen=NEW, error="unknown key", error_code="spec.key.unknown"))

    with running_dashboard(a_cluster(1)) as server:
        browser.open(server.link(), SUBJECTS[OLD])
        server.apply_change(break_preview)
        browser.wait_for(f"Preview of pull request 7: {MARKUP}")
        assert browser.run("document.documentElement.dataset.status") != "bad"
