"""A new task gets all requests of its predecessor only once it has answered. Until then, the proxy balances them."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice

import pytest
from msgspec.structs import replace

from tests.integration.ingress.connections_support import until
from tests.integration.ingress.versions_support import NEW, OLD, OTHER_OLD, SUCCESSOR, UNPROVEN, UPGRADE, Site
from tests.support.servers.ingress_proxy import ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

VISITS = 20
FEW = 3
"""The most requests that wait for a loading task. It is one, unless a busy proxy is late to count another as finished."""

FAILS_ON_NEW = "/old-error-new"


@pytest.fixture
def site(tmp_path):
    with ingress_proxy(tmp_path) as proxy:
        site = Site(proxy)
        site.serve(OLD)
        yield site


@pytest.fixture
def visit_while_loading(site):
    """Return a function that sends requests while the new task loads, each once the last is answered or has reached that task.
    It returns their futures.
    """
    loading = site.tasks["new"]

    def visit(*methods):
        loading.loaded.clear()
        visits = []
        for method in islice(cycle(methods), VISITS):
            visits.append(visitors.submit(site.request, "/", method, times=1))
            until(lambda: sum(one.done() for one in visits) + len(loading.requests) == len(visits))
        return visits

    with ThreadPoolExecutor(VISITS) as visitors:
        yield visit
        loading.loaded.set()


def answers(visits):
    return Counter(answer for visit in visits for answer in visit.result())


@pytest.mark.parametrize("methods", [["POST"], ["GET", "POST"]])
def test_task_that_crashes_while_loading_loses_few_requests_and_no_page(site, visit_while_loading, methods):
    site.serve(OLD, UNPROVEN)
    visits = visit_while_loading(*methods)
    site.crash("new")
    assert answers(visits)["old"] >= VISITS - FEW
    if "GET" in methods:
        assert answers(visits[::2]).keys() == {"old"}
    assert site.request("/", "POST") == {"old"}


def test_slow_start_delays_few_requests_and_its_answer_switches_all(site, visit_while_loading):
    site.serve(OLD, UNPROVEN)
    visits = visit_while_loading("GET", "POST")
    site.tasks["new"].loaded.set()
    assert answers(visits).keys() == {"old", "new"}
    assert answers(visits)["new"] <= FEW
    assert site.request("/") == site.request("/", "POST") == {"new"}


def test_loading_task_is_spared_after_its_own_predecessor_has_ended(site, visit_while_loading):
    following = replace(OTHER_OLD, relieves=OLD.task, is_outdated=False, has_passed_check=True)
    site.serve(OLD, NEW, following)
    visits = visit_while_loading("POST")
    site.crash("new")
    assert answers(visits)[502] <= FEW


def test_good_task_serves_the_very_first_page_and_no_visitor_returns_to_the_old_version(site):
    site.serve(OLD, UNPROVEN)
    assert site.request("/") == site.request("/", "POST") == {"new"}
    assert site.request("/old.js") == {"old"}


def test_replaced_proxy_keeps_visitors_on_the_new_version(site):
    site.serve(OLD, UNPROVEN)
    assert site.request("/") == {"new"}
    site.serve(OLD, UNPROVEN, header_limit=128 * 1024)
    assert site.request("/") == {"new"}


def test_errors_and_assets_are_no_answer_and_both_versions_keep_their_assets(site):
    site.serve(OLD, UNPROVEN)
    assert site.request("/new.js") == {"new"}
    assert site.request("/old.js") == {"old"}
    assert site.request("/none.js") == {404}
    assert site.request(FAILS_ON_NEW) == {"old", 500}
    assert site.asked(FAILS_ON_NEW)["old"] >= 5


@pytest.mark.parametrize(
    ("method", "path", "headers", "expected"),
    [("POST", "/new-form.js", {}, "new"), ("GET", "/missing", {}, 404), ("GET", "/socket", UPGRADE, 101)],
)
def test_any_other_response_below_500_is_an_answer(site, method, path, headers, expected):
    site.serve(OLD, UNPROVEN)
    assert site.request(FAILS_ON_NEW) == {"old", 500}
    until(lambda: site.request(path, method, times=1, headers=headers) == {expected} and site.asked(path)["new"])
    assert site.request(FAILS_ON_NEW) == {500}


def test_task_that_has_passed_a_check_needs_no_answer(site):
    site.serve(OLD, SUCCESSOR)
    assert site.request(FAILS_ON_NEW, "POST") == {500}


def test_answer_of_one_task_proves_no_later_one(site):
    site.serve(OLD, UNPROVEN)
    assert site.request("/") == {"new"}
    site.serve(OLD, replace(UNPROVEN, task="next"))
    assert site.request(FAILS_ON_NEW) == {"old", 500}


def test_answer_does_not_switch_to_a_task_that_only_shares_the_traffic(site):
    site.serve(OLD, NEW)
    assert site.request("/") == site.request("/") == {"old", "new"}


def test_proxy_reports_the_server_errors_that_a_task_has_sent_without_meaning_to(site):
    site.serve(NEW)
    for path, times in (("/", 1), ("/error-new", 2), ("/unavailable", 4), ("/unavailable-on-purpose", 8), ("/drop-new", 1)):
        site.request(path, "POST", times=times)
    errors, failed = Counter(), Counter()

    def has_reported_all():
        if report := site.proxy.reconciler.traffic.take():
            errors.update({task: counts[-1] for task, counts in report.tasks})
            failed.update(dict(report.failed))
        return errors["new"] >= 15

    until(has_reported_all)
    assert failed == {"new": 6}
