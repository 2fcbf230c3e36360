"""What the dashboard shows while it doesn't know, or may not tell, in Chromium against a simulated cluster."""

from __future__ import annotations

import pytest

from stackd.base.errors import Refused, Unavailable
from stackd.engine.admit.inputs import StartRun
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import UserRole
from stackd.spec.stack import ContainerSpec, TaskSpec
from stackd.web import updates
from tests.support.builders.engine import TEST_USER, a_spec, once
from tests.support.builders.jobs import finished, scheduled
from tests.support.fakes.dashboard_cluster import a_recent_cluster, running_dashboard
from tests.support.hosts.node import poll_until

pytestmark = pytest.mark.needs("chromium", "root", "net")

DOWN = Unavailable("api.unreachable", "the daemon is down")
PASSWORD = "tr0ub4dor-3"
WHOLE_STATE = """import('./js/store.js')
    .then(({ state }) => JSON.stringify(state, (_, value) => (value instanceof Map ? [...value] : value)))"""


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(updates, "RETRY_SECONDS", 0.2)
    cluster = a_recent_cluster(2)
    cluster.run(TaskSpec(container=ContainerSpec(image="v1", env=(f"DB_PASSWORD={PASSWORD}",))))
    cluster.settle()
    return cluster


def test_page_that_opens_in_an_outage_claims_nothing_and_then_loads_with_the_right_role(browser, cluster):
    with running_dashboard(cluster, role=UserRole.VIEWER) as server:
        server.failure = DOWN
        browser.open(server.link(), "the daemon is down")
        for view in ("nodes", "volumes", "stack/shop"):
            browser.visit(view, "Not available")
        assert browser.run("document.querySelector('.me').title") == "Role: unknown"
        server.failure = None
        browser.wait_for("Releases")
        browser.activate("Stop…")
        browser.wait_for("Requires the deployer role; your role is viewer")


@pytest.mark.long
def test_requests_and_dialogs_that_failed_in_an_outage_are_repeated(browser, cluster):
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "shop")
        server.failure = DOWN
        browser.visit("stack/shop/shop_web", "Its addresses are not available")
        browser.activate("Why?")
        browser.wait_for("Status of shop_web\n\nthe daemon is down")
        server.failure = None
        browser.wait_for("Task\tEvent")
        browser.press("Escape")
        browser.wait_until_gone("not available")


@pytest.mark.long
def test_page_forgets_logs_and_state_once_its_user_is_refused(browser, cluster):
    with running_dashboard(cluster, lines=["card ending in 4242"]) as server:
        browser.open(server.link(), "shop")
        browser.visit("stack/shop", "card ending in 4242")
        server.stop()
        server.failure = Refused("api.access.denied", "ann was removed")
        server.start()
        assert "4242" not in browser.wait_for("You no longer have access")


def test_password_in_a_crash_is_masked_on_the_cards_and_in_every_response(browser, cluster):
    cluster.report(cluster.running()[0], TaskState.FAILED, error="exit 1", last_lines=(f"login {PASSWORD} refused",))
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "login (hidden) refused")
        assert "login (hidden) refused" in browser.run("fetch('why?name=shop_web').then((response) => response.text())")
        assert PASSWORD not in browser.run(WHOLE_STATE)


@pytest.mark.long
def test_failed_run_is_found_from_its_job_and_its_event_after_later_runs(browser):
    cluster = a_recent_cluster(1)
    cluster.run(a_spec("slow", restart=once()), scheduled())
    for state in [TaskState.FAILED] + [TaskState.COMPLETE] * 6:
        cluster.submit(StartRun(name="shop_web", principal=TEST_USER))
        cluster.until(lambda: bool(cluster.running()))
        cluster.report(cluster.running()[0], state, error="exit 3" * (state is TaskState.FAILED))
        finished(cluster)
    (failed,) = cluster.service().runs.failed
    with running_dashboard(cluster, lines=["KeyError: total"]) as server:
        browser.open(server.link(), "shop")
        for view, link in (("events", "Output"), ("stack/shop", f"Run {failed.iteration}")):
            browser.visit(view, link)
            browser.activate(link)
            browser.wait_for(f"shop_web / run {failed.iteration}")
            assert "May 1" in browser.wait_for("KeyError: total")
            assert server.log_requests[-1].name == failed.failed_tasks[0]


@pytest.mark.long
def test_log_keeps_its_search_over_a_reload_and_its_place_while_the_tab_is_hidden(browser, cluster):
    with running_dashboard(cluster, lines=[f"row {number}" for number in range(300)]) as server:
        browser.open(server.link(), "shop")
        browser.visit("stack/shop", "row 299")
        browser.run("document.querySelector('.logs ol').scrollTop = 500; new Promise(requestAnimationFrame)")
        tab = browser.tab
        browser.new_tab()
        browser.close_tab(browser.tab)
        browser.switch_to(tab)
        poll_until(lambda: len(server.log_requests) > 1, "the pane resumes", 20, browser.text)
        browser.run("new Promise((resolve) => setTimeout(resolve, 400))")
        assert browser.run("document.querySelector('.logs ol').scrollTop") == 500

        browser.run("document.querySelector('.logs [type=search]').focus()")
        browser.write("row & 7")
        browser.wait_for("Searching…")
        browser.run("location.reload()")
        poll_until(
            lambda: [request.grep for request in server.log_requests].count(r"(?i)row\ \&\ 7") == 2,
            "a new search",
            20,
            browser.text,
        )


@pytest.mark.long
def test_search_dialog_puts_the_exact_name_first_and_follows_the_arrow_keys(browser, cluster):
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "shop")
        browser.press("k", control=True)
        browser.write("shop")
        links = []
        for _ in range(2):
            browser.press("ArrowDown")
            links.append(browser.run("document.activeElement.hash"))
        assert links == ["#/stack/shop", "#/stack/shop/shop_web"]
