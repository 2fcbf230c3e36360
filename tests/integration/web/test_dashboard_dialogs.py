"""Tests that the dashboard's dialogs can be finished, in Chromium against a simulated cluster."""

from __future__ import annotations

import pytest

from stackd.api.views import PlanView
from stackd.engine.admit.inputs import ReportSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SourceKind
from tests.integration.web.delivery_support import a_cluster
from tests.support.fakes.dashboard_cluster import running_dashboard

pytestmark = pytest.mark.needs("chromium", "root", "net")

IS_SEEN = """(one => {
    const box = one.getBoundingClientRect();
    return [box.top + 2, box.bottom - 2].every(y => one.contains(document.elementFromPoint(box.left + box.width / 2, y)));
})"""
ALL_SEEN = f"[...document.querySelectorAll('dialog :is(%s)')].map({IS_SEEN})"


def test_buttons_and_errors_stay_in_view_with_a_plan_of_30_services(browser, tmp_path):
    outline = [line for number in range(30) for line in (f"~ shop_web{number}", "    image: app:1 -> app:2", "    2 tasks")]
    with running_dashboard(a_cluster(2)) as server:
        server.plan = PlanView(base_version=1, changes=True, services=(), prune=(), outline=(*outline, "the end"))
        browser.open(server.link(), "Applications")
        for width, height in ((1366, 657), (390, 664), (667, 320)):
            browser.resize(width, height)
            browser.activate("Approve…")
            browser.wait_for("the end")
            browser.screenshot(tmp_path / f"plan-{width}.png", whole=False)
            assert browser.run(ALL_SEEN % "h2, button") == [True, True, True]
            assert browser.run(f"{IS_SEEN}(document.activeElement)")

            browser.run("document.getElementById('dialog').scrollTop = 1e6")
            assert browser.run(ALL_SEEN % ".plan span:last-child, button") == [True, True, True]

            browser.activate("Approve")
            browser.wait_for("the plan is stale")
            assert browser.run(ALL_SEEN % "[role=alert], button") == [True, True, True]
            browser.press("Escape")
        browser.resize(1280)


def test_scale_plans_nothing_for_a_field_that_is_empty_or_no_whole_number(browser):
    with running_dashboard(a_cluster(1)) as server:
        browser.open(server.link(), "Applications")
        browser.visit("stack/shop/shop_web", "Placement")
        browser.activate("Scale…")
        for typed in ("", "1.5", "-1", "1e30"):
            browser.run(f"document.activeElement.value = '{typed}'; document.activeElement.dispatchEvent(new Event('input'))")
            assert "shop_web=REPLICAS" in browser.wait_for("Enter a whole number")
            assert browser.run("document.querySelector('dialog [type=submit]').ariaDisabled") == "true"
        assert sum("plan/scale" in url for url in browser.requested_urls) == 1


def test_approve_shows_the_plan_of_a_newer_commit_and_waits_until_that_is_read(browser):
    def push(commit):
        server.plan = PlanView(base_version=1, changes=True, services=(), prune=(), digest=commit, outline=(f"~ {commit}",))
        server.apply_change(lambda cluster: cluster.submit(ReportSource(name="main", seen=commit)))

    cluster = a_cluster(1)
    cluster.put(Source(name="main", kind=SourceKind.GIT, location="x", needs_approval=True))
    first, second = "a" * 40, "b" * 40
    with running_dashboard(cluster) as server:
        push(first)
        browser.open(server.link(), "Applications")
        browser.activate("Approve…")
        browser.wait_for(f"~ {first}")
        browser.press("Enter", is_held=True)
        push(second)
        assert "A newer commit has arrived" in browser.wait_for(f"~ {second}")
        browser.press("Enter")
        browser.run("document.querySelector('dialog [type=submit]').click()")
        browser.press(" ")
        browser.activate("Approve")
        browser.wait_for("the plan is stale")
        assert [(approval.commit, approval.plan) for approval in server.approvals] == [(second, second)]
