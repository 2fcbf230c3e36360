"""Tests of the dashboard's layout and behaviour in Chromium, against a simulated cluster."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.control.stats import HostStats
from stackd.api.views import PlanView
from stackd.base.time import HOUR, SECOND
from stackd.engine.admit.inputs import PutSource, ReportSource, ScaleService
from stackd.engine.state.model import Certificate, Source
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, SourceKind, UserRole
from stackd.engine.state.values.disks import DiskUsage
from stackd.http.messages import HttpError
from stackd.ingress.traffic import STATUS_CLASSES
from stackd.manager.core.ingress_activity import Series
from stackd.spec.stack import ContainerSpec, FailureAction, Mount, MountType, Placement, Route, TaskSpec, UpdateConfig
from stackd.spec.stack.canary import CanarySettings
from stackd.web.server import DashboardApp
from tests.support.builders.engine import BAD, FLAPPING, TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.jobs import scheduled
from tests.support.clients.browser import Browser
from tests.support.fakes.dashboard_cluster import a_recent_cluster, running_dashboard

pytestmark = pytest.mark.needs("chromium", "root", "net")

MARKUP = "<img src=x onerror=document.title=1>"
DATA = Mount(type=MountType.VOLUME, source="shop_data", target="/data")
DATABASE = TaskSpec(container=ContainerSpec(image="postgres:16", mounts=(DATA,)))
VIEWS = {
    "": "Applications",
    "nodes": "3 nodes",
    "names": "shop.example.com",
    "volumes": "no route to host",
    "usage": "Nothing was measured",
    "history": "Result",
    "events": "Users and sources",
    "stack/shop": "Placement",
}
CARDS = """[...document.querySelectorAll('article.problem')].map(card => ({
    what: card.querySelector('h3').textContent, buttons: [...card.querySelectorAll('button')].map(one => one.textContent)}))"""


def populate(cluster: ToyCluster) -> None:
    """Populate the cluster with healthy, failing, pending, rolled-back and manually scaled services, and an invalid commit."""
    safe = settings(2, update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.ROLLBACK))
    cluster.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x", ref="main"), principal=SYSTEM))
    safe = msgspec.structs.replace(safe, routes=(Route(host="shop.example.com", port=80),))
    cluster.describe_node(2, disks=(DiskUsage(path="/var/lib/docker", used_bytes=91 << 30, free_bytes=9 << 30),))
    stacks = {
        "shop": [("web", a_spec("shop/web:1.4"), safe), ("db", DATABASE, settings())],
        "blog": [("app", a_spec("blog:2"), settings(3))],
        "gpu": [("train", a_spec("train:1", placement=Placement(constraints=("node.labels.gpu == yes",))), settings(2))],
    }
    for number, (stack, services) in enumerate(stacks.items()):
        label = f"{number}c0d2e1f9a7b4c5d6e7f8091a2b3c4d5e6f70812"
        cluster.deploy(*services, stack=stack, source="main", label=label, author=f"Ann {MARKUP}", subject=f"Begin {MARKUP}")
    cluster.rounds(30)
    web = [("web", a_spec(BAD), safe), ("db", DATABASE, settings())]
    cluster.deploy(*web, stack="shop", source="main", label="5" * 40, author="Ben", subject="New images")
    cluster.rounds(40)
    cluster.deploy(("loop", a_spec(FLAPPING), settings()), stack="bad")
    cluster.rounds(20)
    cluster.submit(ScaleService(name="blog_app", replicas=2, principal=TEST_USER, override=True))
    cluster.rounds(10)
    backup = VolumeBackup(target="nas", at=cluster.now, size_bytes=5 << 30, failed_at=cluster.now, error="no route to host")
    cluster.put(msgspec.structs.replace(cluster.view.copies_of("shop_data")[0], backup=backup))
    times = {"issued_at": cluster.now, "renew_at": cluster.now + 1440 * HOUR, "until": cluster.now + 2160 * HOUR}
    cluster.put(Certificate(host="shop.example.com", chain=b"", sealed_key=b"", **times))
    error = f'shop.yaml:6:7: unknown key "{MARKUP}" in {"a1" * 40}'
    cluster.submit(ReportSource(name="main", seen="6" * 40, error=error, error_code="spec.key.unknown"))


def test_dashboard_views_render_without_errors_at_all_widths_in_light_and_dark_mode(browser: Browser) -> None:
    cluster = a_recent_cluster(3)
    populate(cluster)
    with running_dashboard(cluster, lines=[f"line with {MARKUP}"]) as server:
        shown = browser.open(server.link(), "Needs attention")
        assert f'unknown key "{MARKUP}"' in shown
        buttons = {one["what"]: one["buttons"] for one in browser.run(CARDS)}  # type: ignore[attr-defined]
        (new,) = (names for what, names in buttons.items() if what.startswith("bad_loop.1 failed"))
        assert new == ["Why?"], "a service in its first version can't be rolled back"
        for scheme in ("dark", "light"):
            browser.prefer(scheme)
            for view, text in VIEWS.items():
                browser.run(f"location.hash = '#/{view}'")
                browser.wait_for(text)
                for width in (320, 390, 768, 1024, 1280):
                    browser.resize(width)
                    too_wide = browser.run("document.documentElement.scrollWidth - innerWidth")
                    assert too_wide <= 0, f"{view} at {width} px is {too_wide} px too wide"  # type: ignore[operator]
                unnamed = browser.run(
                    "[...document.querySelectorAll('button, a, input, dialog')].filter(one => !(one.textContent.trim()"
                    " || one.ariaLabel || one.labels?.length || one.getAttribute('aria-labelledby'))).map(one => one.outerHTML)"
                )
                assert unnamed == []
        browser.wait_for(f"line with {MARKUP}")
        assert str(browser.run("document.title")).endswith("stackd")
        assert browser.console == []
        assert {url.partition("/")[0] for url in browser.requested_urls} == {f"127.0.0.1:{server.port}"}


def test_dashboard_search_works_by_keyboard_and_updates_keep_the_focus(browser: Browser) -> None:
    cluster = a_recent_cluster(3)
    populate(cluster)
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Needs attention")
        browser.press("k", control=True)
        browser.write("blog_a")
        browser.press("Enter")
        browser.wait_for("2 running")
        assert browser.run("document.activeElement.id") == "main"

        browser.run("document.querySelector('header .home').focus()")
        server.apply_change(
            lambda cluster: cluster.submit(ScaleService(name="blog_app", replicas=4, principal=TEST_USER, override=True))
        )
        server.apply_change(lambda cluster: cluster.rounds(10))
        browser.wait_for("4 running")
        assert browser.run("document.activeElement.className") == "home"

        browser.run("[...document.querySelectorAll('button')].find(one => one.textContent == 'Why?').click()")
        browser.wait_for("CLI equivalent: stackd why blog_app")
        browser.press("Escape")


def test_dashboard_shows_a_lost_connection_and_recovers_when_the_server_returns(browser: Browser) -> None:
    cluster = a_recent_cluster(3)
    populate(cluster)
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Needs attention")
        server.stop()
        browser.wait_for("No connection")
        cluster.deploy(("new", a_spec("v1"), settings()), stack="late")
        cluster.rounds(10)
        server.start()
        browser.wait_for("late")
        browser.wait_for("live")


def test_streams_are_opened_again_after_an_error_from_a_proxy(browser, monkeypatch):
    serve, failing = DashboardApp.__call__, {"watch", "open-log", "read-log"}

    async def fail_once(app, request):
        if (name := request.head.path.rpartition("/")[2]) in failing:
            failing.remove(name)
            raise HttpError(503, "no server is available")
        return await serve(app, request)

    monkeypatch.setattr(DashboardApp, "__call__", fail_once)
    cluster = a_recent_cluster(1)
    cluster.run()
    with running_dashboard(cluster, lines=["listening"]) as server:
        browser.open(server.link(), "Overview")
        browser.visit("stack/shop", "listening")
        assert not failing


def test_dashboard_disables_actions_for_a_viewer(browser: Browser) -> None:
    cluster = a_recent_cluster(3)
    cluster.run(wanted=settings(2))
    cluster.rounds(10)
    with running_dashboard(cluster, role=UserRole.VIEWER) as server:
        browser.open(server.link(), "Applications")
        browser.run("location.hash = '#/stack/shop/shop_web'")
        browser.wait_for("Placement")
        title = browser.run("[...document.querySelectorAll('button')].find(one => one.textContent == 'Scale…').title")
        assert title == "Requires the deployer role; your role is viewer"
        scale = "fetch('do/scale', {method: 'POST', headers: %s, body: '{\"service\": \"shop_web\", \"value\": 5}'})"
        asked = f"{scale}.then(async answer => [answer.status, await answer.text()])"
        assert browser.run(asked % "{}")[0] == 403  # type: ignore[index]  # no CSRF header
        assert server.cluster.service().settings.replicas == 2


def test_dashboard_shows_disks_and_a_services_host_names_and_backups(browser: Browser) -> None:
    cluster = a_recent_cluster(3)
    populate(cluster)
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "the disk of /var/lib/docker on node host2 is filling up")
        for view, text in {
            "nodes": "91% used, 9 GiB free",
            "stack/shop/shop_web": "until 20",
            "stack/shop/shop_db": "5 GiB",
        }.items():
            browser.run(f"location.hash = '#/{view}'")
            browser.wait_for(text)


def test_dashboard_reports_a_failed_deployment_until_a_later_one_succeeds(browser: Browser) -> None:
    cluster = a_recent_cluster(1)
    wanted = settings(update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.ROLLBACK))

    def deploy(image: str) -> None:
        cluster.run(a_spec(image), wanted)
        cluster.settle()

    deploy("v1")
    deploy(BAD)
    with running_dashboard(cluster) as server:
        assert "No problems" not in browser.open(server.link(), "was rolled back")
        assert len(browser.run(CARDS)) == 1
        server.apply_change(lambda _: deploy("v2"))
        assert "No problems" in browser.wait_for("All stacks are healthy")


def test_dashboard_shows_the_traffic_of_a_host_name(browser: Browser) -> None:
    cluster = a_recent_cluster(1)
    cluster.run(wanted=settings(routes=(Route(host="shop.example.com", port=80),)))
    cluster.settle()
    responses = tuple({"2xx": 30, "5xx": 90}.get(status, 0) for status in STATUS_CLASSES)
    with running_dashboard(cluster) as server:
        server.ingress_activity.routes.setdefault("shop.example.com", Series()).add(cluster.now, responses)
        browser.open(server.link(), "Applications")
        browser.run("location.hash = '#/names'")
        browser.wait_for("Requests/s")
        assert browser.run("[...document.querySelectorAll('td')].slice(3, 6).map(cell => cell.textContent)") == [
            "2",
            "0%",
            "75%",
        ]


def test_dashboard_approves_the_plan_that_it_shows_and_predicts_a_node_loss(browser: Browser) -> None:
    cluster = a_recent_cluster(2)
    cluster.deploy(("db", DATABASE, settings()), stack="shop")
    cluster.rounds(10)
    source = Source(name="main", kind=SourceKind.GIT, location="x", needs_approval=True)
    cluster.submit(PutSource(source=source, principal=SYSTEM))
    cluster.submit(ReportSource(name="main", seen="6" * 40))
    click = "[...document.querySelectorAll('button')].filter(one => one.textContent == '%s')[%d].click()"
    with running_dashboard(cluster) as server:
        server.plan = PlanView(base_version=1, changes=True, services=(), prune=(), digest="abc", outline=(f"~ {MARKUP}",))
        browser.open(server.link(), "waiting for approval")
        browser.wait_for("data; see stackd plan --without any")
        browser.run(click % ("Approve…", 0))
        browser.wait_for(f"~ {MARKUP}")
        browser.run(click % ("Approve", 0))
        browser.wait_for("the plan is stale")
        assert [(one.commit, one.plan) for one in server.approvals] == [("6" * 40, "abc")]
        browser.run("document.getElementById('dialog').close(); location.hash = '#/nodes'")
        browser.wait_for("Simulate its loss…")
        browser.run(click % ("Simulate its loss…", int(cluster.view.copies_of("shop_data")[0].hostname[-1]) - 1))
        assert "shop_db: 0 of 1 tasks" in browser.wait_for("volume shop_data: no backup")


def test_nodes_show_what_their_hosts_use_and_which_are_not_measured(browser):
    with running_dashboard(a_recent_cluster(2)) as server:
        server.hosts = (HostStats(node_id="node1", busy_share=0.97, used_memory_bytes=300 << 20),)
        browser.open(server.link(), "Overview")
        browser.visit("nodes", "97% of")
        first, second = browser.run("[...document.querySelectorAll('article.node')].map(card => card.innerText)")
        assert "300 MiB of" in first
        assert second.count("not measured") == 2
        assert browser.run("document.querySelectorAll('.gauges .alarming').length") == 1
        server.hosts = (HostStats(node_id="node1", busy_share=0.12, used_memory_bytes=300 << 20),)
        browser.wait_for("12% of")
        assert browser.console == []


def test_a_phone_reaches_the_logs_with_one_tap(browser):
    cluster = a_recent_cluster(3)
    populate(cluster)
    with running_dashboard(cluster, lines=["listening on port 80"]) as server:
        browser.open(server.link(), "3 of 3 nodes ready")
        browser.resize(390, 844)
        browser.visit("stack/shop", "Releases")
        assert browser.run("document.querySelector('.releases tbody tr:last-child').offsetHeight") < 140
        browser.activate("Logs")
        assert browser.run("Math.floor(document.querySelector('.logs ol').getBoundingClientRect().bottom) <= innerHeight")
        browser.resize(1280)


def test_dashboard_shows_the_runs_of_a_job_and_a_canary(browser: Browser) -> None:
    cluster = a_recent_cluster(1)
    for image in ("v1", "v2"):
        cluster.deploy(("web", a_spec(image), settings(canary=CanarySettings())), ("report", a_spec(), scheduled("")))
        cluster.rounds(10, SECOND)
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "of 2:00; no route, so no requests are counted")
        browser.run("location.hash = '#/stack/shop'")
        browser.wait_for("No run yet. Next run: by hand")
        browser.wait_for("running beside a canary")
        assert browser.console == []


def test_dashboard_links_the_stacks_that_need_each_other(browser: Browser) -> None:
    cluster = a_recent_cluster(1)
    for stack in ("platform", "shop"):
        cluster.deploy(("web", a_spec("web:1"), settings()), stack=stack)
    cluster.rounds(30)
    cluster.put(msgspec.structs.replace(cluster.view.stacks["shop"], needs=("platform",)))
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        browser.run("location.hash = '#/stack/shop'")
        browser.wait_for("Needs platform")
        browser.run("document.querySelector('.needs a').click()")
        browser.wait_for("Needed by shop")
        assert browser.console == []
