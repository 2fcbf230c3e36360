"""Tests that pages and tabs don't use up the browser's connections, in Chromium against a simulated cluster."""

from __future__ import annotations

import pytest

from tests.support.builders.engine import BAD, a_spec, settings
from tests.support.fakes.dashboard_cluster import a_recent_cluster, running_dashboard
from tests.support.hosts.node import poll_until

pytestmark = pytest.mark.needs("chromium", "root", "net")

RECORD_STREAMS = """
    window.streams = [];
    window.EventSource = class extends EventSource { constructor(url) { super(url); streams.push(this) } };
    null"""


def a_shop():
    cluster = a_recent_cluster(1)
    cluster.run()
    cluster.settle()
    return cluster


def test_leaving_a_page_ends_its_log_stream_at_once(browser):
    with running_dashboard(a_shop(), lines=["listening"]) as server:
        browser.open(server.link(), "Applications")
        browser.run(RECORD_STREAMS)
        browser.visit("stack/shop", "listening")
        browser.visit("nodes", "1 node")
        assert browser.run("streams.map(one => one.readyState === EventSource.CLOSED)") == [True]


@pytest.mark.parametrize("count", [4, pytest.param(10, marks=pytest.mark.long)])
def test_open_tabs_block_no_action_and_all_stay_current(browser, count):
    def break_blog(cluster):
        cluster.deploy(("web", a_spec(BAD), settings()), stack="blog")
        cluster.rounds(20)

    with running_dashboard(a_shop(), lines=["listening"]) as server:
        browser.open(server.link(), "Applications")
        browser.visit("stack/shop/shop_web", "listening")
        first, url, others = browser.tab, browser.run("location.href"), []
        try:
            while len(others) < count - 1:
                browser.new_tab()
                others.append(browser.tab)
                browser.open(url, "listening", seconds=10)
            browser.activate("Why?")
            browser.wait_for("Reason")

            browser.new_tab()
            others.append(browser.tab)
            browser.switch_to(first, in_front=False)
            browser.close_tab(others.pop(-2))  # the one that reads the stream for all
            assert browser.run("document.hidden")
            server.apply_change(break_blog)
            poll_until(lambda: "attention" in browser.run("document.title"), "a hidden tab has the new title", 20, browser.text)

            browser.switch_to(first)
            browser.wait_for("listening")
            assert browser.console == []
        finally:
            browser.switch_to(first)
            for tab in others:
                browser.close_tab(tab)
