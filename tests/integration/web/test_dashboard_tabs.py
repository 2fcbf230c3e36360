"""Tests of the dashboard's addresses, tabs and log panes, in Chromium against a simulated cluster."""

from __future__ import annotations

import pytest

from stackd.web.logs import IDLE_SECONDS
from tests.support.builders.engine import BAD, a_spec, settings
from tests.support.fakes.dashboard_cluster import a_recent_cluster, running_dashboard
from tests.support.hosts.node import poll_until

pytestmark = pytest.mark.needs("chromium", "root", "net")


def a_shop():
    cluster = a_recent_cluster(1)
    cluster.run()
    cluster.settle()
    return cluster


def test_leaving_a_page_ends_its_log_at_once(browser):
    with running_dashboard(a_shop(), lines=["listening"]) as server:
        browser.open(server.link(), "Applications")
        for leave in (lambda: browser.visit("nodes", "1 node"), browser.reset):
            browser.visit("stack/shop", "listening")
            assert server.followed_logs == 1
            leave()
            poll_until(lambda: not server.followed_logs, "the log is closed", IDLE_SECONDS / 2, browser.text)


@pytest.mark.long
def test_ten_windows_show_their_logs_over_plain_http_and_block_no_action(browser):
    with running_dashboard(a_shop(), lines=["listening"]) as server:
        server.host = "dashboard.test"
        browser.open(server.link(), "Applications")
        assert not browser.run("isSecureContext")
        browser.visit("stack/shop/shop_web", "listening")
        windows, url = [browser.tab], browser.run("location.href")
        try:
            while len(windows) < 10:
                browser.new_tab(in_window=True)
                windows.append(browser.tab)
                browser.open(url, "listening")
            poll_until(lambda: server.followed_logs == 10, "each window follows one log", IDLE_SECONDS, browser.text)
            browser.activate("Why?")
            browser.wait_for("Reason")
            server.apply_change(lambda cluster: cluster.join(2))
            for window in windows:
                browser.switch_to(window, in_front=False)
                browser.wait_for("host2")
        finally:
            browser.switch_to(windows[0])
            for window in windows[1:]:
                browser.close_tab(window)


def test_an_address_that_names_no_view_says_so(browser):
    with running_dashboard(a_shop(), lines=["listening"]) as server:
        browser.open(server.link(), "Applications")
        for view in ("stack", "stack/", "constructor", "__proto__", "deployment", "deployment/main", "%E0"):
            browser.visit(view, "Page not found")
            browser.visit("nodes/", "1 node")
        browser.visit("stack/constructor", "constructor not found")
        browser.visit("stack/shop/", "listening")
        assert browser.console == []


def test_log_has_colours_and_no_markup(browser):
    lines = ["\x1b[1;31mERROR\x1b[0m <b>disk\x1b[K \x1b[38;5;46mfull\x1b[39m\x1b]0;title\x07", "\x1b[48;2;1;31;4mplain"]
    styled = "[...document.querySelectorAll('.logs li > span *')].map(one => [one.className, one.textContent])"
    with running_dashboard(a_shop(), lines=lines) as server:
        browser.open(server.link(), "Applications")
        assert "ERROR <b>disk full\n" in browser.visit("stack/shop", "plain")
        assert browser.run(styled) == [["ansi-bold ansi-1", "ERROR"], ["ansi-2", "full"]]
        browser.run("document.querySelector('.logs [type=checkbox]').click(); document.querySelector('.logs input').focus()")
        browser.write("or <B")
        browser.wait_for("1 in the lines below")
        assert browser.run("[...document.querySelectorAll('mark')].map(one => one.textContent)") == ["OR", " <b"]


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
