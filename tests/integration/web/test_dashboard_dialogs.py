"""Tests that the dashboard's dialogs can be finished, in Chromium against a simulated cluster."""

from __future__ import annotations

import pytest

from stackd.api.views import PlanView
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
        for typed in ("", "1.5"):
            browser.run(f"document.activeElement.value = '{typed}'; document.activeElement.dispatchEvent(new Event('input'))")
            browser.wait_for(browser.run("document.activeElement.validationMessage"))
            assert browser.run("document.querySelector('dialog [type=submit]').ariaDisabled") == "true"
        assert sum("plan/scale" in url for url in browser.requested_urls) == 1
