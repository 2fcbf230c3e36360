"""Visitors load pages with hashed assets through a release and its rollback, on two entry nodes."""

import re
from functools import partial
from itertools import count, groupby
from pathlib import Path

import pytest

from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.hashed_site import HOST, HashedSite, PageView, visitor

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "busybox", "applications"), pytest.mark.timeout(400)]


@pytest.fixture
def site():
    with cluster_of(2) as cluster:
        yield HashedSite(cluster)


def release_and_roll_back(site, **settings):
    assert "answers with server errors" not in site.deploy("two", **settings)
    site.run("rollback", "shop", "--yes")


def versions_in_turn(views):
    return [version for version, _ in groupby(view.version for view in views)]


def broken(views):
    return [view for view in views if not view.is_whole]


@pytest.mark.parametrize("replicas", [1, pytest.param(3, marks=pytest.mark.long)])
def test_no_view_breaks(site, replicas):
    site.deploy("one", replicas=replicas)
    with visitor(site.view) as first, visitor(partial(site.view, 1)) as second:
        release_and_roll_back(site, replicas=replicas)
    for views in (first, second):
        assert broken(views) == []
        assert {view.version for view in views} == {"one", "two"}
        if replicas == 1:
            assert versions_in_turn(views) == ["one", "two", "one"]


@pytest.mark.long
@pytest.mark.parametrize("node", ["node1", "node2"])
def test_behind_nginx_only_a_view_that_spans_the_switch_breaks(site, node):
    settings = {"has_nginx": True, "placement": {"constraints": [f"node.hostname == {node}"]}}
    site.deploy("one", **settings)
    with visitor(site.view) as views:
        release_and_roll_back(site, **settings)
    assert versions_in_turn(views) == ["one", "two", "one"]
    for _, of_one_version in groupby(views, lambda view: view.version):
        assert broken(list(of_one_version)[:-1]) == []


@pytest.mark.long
@pytest.mark.needs("chromium")
def test_chromium_runs_the_script_of_each_page_and_then_shows_the_maintenance_page(site, tmp_path):
    site.run("node", "update", "--availability", "drain", "--entry", "off", "node2")
    site.entries = [0]
    site.deploy("one", replicas=3)
    # Chromium aborts its loads when an interface of its host changes, so it runs on a host without tasks.
    options = (f"--host-resolver-rules=MAP {HOST} {site.node.host_of.address}, MAP * ~NOTFOUND", "--no-proxy-server")
    visits = count()
    with Browser(tmp_path, enter=site.cluster[1].host_of.enter, more=options) as browser:
        browser.disable_cache()

        def view():
            browser.reset()
            text = browser.open(f"http://{HOST}/?{next(visits)}", " end")
            version = re.match(r"page (\w+)", text)[1]
            return PageView(version, is_whole=f"script {version}" in text)

        with visitor(view) as views:
            release_and_roll_back(site, replicas=3)
        assert broken(views) == []
        assert {view.version for view in views} == {"one", "two"}

        site.run("stop", "shop")
        assert "shop" not in browser.open(f"http://{HOST}/", "This site is under maintenance")


@pytest.mark.long
def test_release_that_answers_with_deliberate_errors_converges_with_a_warning(site):
    site.deploy("one", has_nginx=True)
    path = Path(site.file("one", has_nginx=True))
    path.write_text(path.read_text().replace("proxy_pass http://web:8000", "add_header Retry-After 60 always; return 503"))
    with visitor(site.view):
        site.cluster.eventually(lambda: site.node.status().names[0].traffic.responses["2xx"], "good answers are counted")
        output = site.run("apply", "-f", str(path))
    assert f"{HOST} answers with server errors since release 2" in output
    assert "answers with server errors" in output
