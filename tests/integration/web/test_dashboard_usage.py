"""The plots of the history, and the way from a spike to its minute, in Chromium against a made-up month."""

from __future__ import annotations

import math
import time

import pytest

from stackd.api.control.requests import FoundRequests, RequestView, UnreadNode
from stackd.api.control.usage_history import (
    DiskPoint,
    DiskSeries,
    EventMark,
    MissingNode,
    ReleaseMark,
    RoutePoint,
    RouteSeries,
    ServicePoint,
    ServiceSeries,
    UsageHistory,
)
from stackd.api.views import rfc3339
from stackd.base.time import HOUR, MINUTE, SECOND
from tests.support.fakes.dashboard_cluster import a_recent_cluster, running_dashboard

pytestmark = pytest.mark.needs("chromium", "root", "net")

MARKUP = "<img src=x onerror=document.title=1>"
SPIKE = time.time_ns() // MINUTE * MINUTE - 100 * HOUR
OUTAGE = range(SPIKE - 300 * HOUR, SPIKE - 270 * HOUR)
MEMORY_PLOT = "[...document.querySelectorAll('figure')].find(one => one.innerText.startsWith('Memory'))"


def month(request):
    """Answer with a daily wave, one bad minute, and thirty hours without measurements."""
    until = request.until or time.time_ns()
    step = math.ceil((until - request.since) / (request.points or 1) / MINUTE) * MINUTE
    starts = [at for at in range(request.since // step * step, until, step) if at not in OUTAGE]
    services, routes = [], []
    for at in starts:
        is_bad, load = at <= SPIKE < at + step, 2 + math.sin(at / HOUR / 24 * math.tau)
        memory = {"memory_bytes": 200 << 20, "memory_peak_bytes": (900 if is_bad else 220) << 20}
        services.append(
            ServicePoint(at=rfc3339(at), cpu_percent=load, cpu_peak_percent=2 * load, restarts=int(is_bad), **memory)
        )
        counts = {"requests": round(50 * load), "client_errors": 0, "errors": 7 * is_bad, "slow": int(is_bad)}
        routes.append(RoutePoint(at=rfc3339(at), p50_ms=25, p95_ms=None if is_bad else 100, **counts))
    disks = tuple(DiskPoint(at=rfc3339(at), used_bytes=1, free_bytes=1, percent=61) for at in starts)
    has_spike = request.since <= SPIKE < until
    release = ReleaseMark(
        at=rfc3339(SPIKE), stack="shop", number=8, label="3f2a91c0", subject=MARKUP, author="", state="converged"
    )
    incident = EventMark(
        at=rfc3339(SPIKE), stack="shop", kind="task.oom", subject="shop_web.1", message=MARKUP, is_failure=True
    )
    web = {"stack": "shop", "service": "shop_web"}
    return UsageHistory(
        since=rfc3339(starts[0]),
        until=rfc3339(starts[-1] + step),
        step_seconds=step // SECOND,
        services=(ServiceSeries(summary=services[-1], points=tuple(services), **web),),
        routes=(RouteSeries(route="shop.example.com", summary=routes[-1], points=tuple(routes), **web),),
        disks=() if request.stack else (DiskSeries(node="host1", path="/", summary=disks[-1], points=disks),),
        releases=(release,) * has_spike,
        events=(incident,) * has_spike,
        missing=(MissingNode(node="host2", reason="it is not connected"),),
    )


def kept_requests(search):
    failed = RequestView(
        **dict.fromkeys(("route", "host"), "shop.example.com"),
        at=rfc3339(SPIKE + 20 * SECOND),
        node="host1",
        stack="shop",
        service="shop_web",
        task="shop_web.1",
        task_id="",
        release=8,
        method="GET",
        path=f"/{MARKUP}",
        client="192.0.2.0/24",
        status=502,
        wait_ms=1200,
        total_ms=1200,
        sent_bytes=0,
        reason="the task closed the connection",
    )
    items = (failed,) if search.since_ns <= SPIKE + 20 * SECOND <= search.until_ns else ()
    return FoundRequests(items=items, unread_nodes=(UnreadNode(node="host2", reason="it is not connected"),))


@pytest.fixture
def server(browser):
    cluster = a_recent_cluster(2)
    cluster.run()
    cluster.settle()
    with running_dashboard(cluster, lines=["out of memory"]) as server:
        server.usage = month
        server.requests = kept_requests
        browser.open(server.link(), "shop")
        yield server


def test_click_beside_a_spike_of_the_month_leads_to_the_requests_events_and_logs_of_its_minute(browser, server):
    assert "The history of host2 is missing: it is not connected" in browser.visit("stack/shop?period=30d", "peak 900 MiB")
    paths = browser.run(
        f"[...{MEMORY_PLOT}.querySelectorAll('path')].map(path => path.getAttribute('d').split('M').length - 1)"
    )
    assert paths == [1, 1, 2, 2], "a release, an incident, and two lines with a gap"
    box = browser.run(f"{MEMORY_PLOT}.scrollIntoView(); {MEMORY_PLOT}.querySelector('.plot').getBoundingClientRect().toJSON()")
    browser.click_at(box["right"] - box["width"] * 100 / 720 - 4, box["top"] + 20)
    for text in ("the task closed the connection", f"GET shop.example.com/{MARKUP}", "task oom", "out of memory"):
        browser.wait_for(text)
    assert "The requests of host2 are missing" in browser.text()
    logs = server.log_requests[-1]
    assert logs.name == "shop"
    assert (logs.since_ns, logs.until_ns, logs.follow) == (SPIKE - 30 * SECOND, SPIKE + 90 * SECOND, False)
    browser.resize(320)
    assert browser.run("document.documentElement.scrollWidth - innerWidth") <= 0
    browser.resize(1280)
    assert browser.console == []


@pytest.mark.long
def test_usage_view_compares_services_and_its_plots_work_by_keyboard(browser, server):
    browser.visit("usage?period=7d", "Disk / on host1")
    browser.wait_for("Highest memory")
    browser.wait_for("peak over 10 s")
    browser.run(f"{MEMORY_PLOT}.querySelector('.plot').focus()")
    last = browser.run("document.activeElement.ariaValueText")
    browser.press("ArrowDown")
    earlier = browser.run("document.activeElement.ariaValueText")
    assert earlier != last
    assert earlier.endswith("220 MiB highest, 200 MiB mean")
    browser.press("Enter")
    browser.wait_for("Choose a service to read its logs")
    browser.visit("moment?from=soon", "This address names no period")
    assert browser.console == []
