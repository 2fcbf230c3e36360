"""A mirror in Chromium, through the loss of its primary, on a simulated cluster. Leaves screenshots in `tmp_path`."""

import time

import pytest

from stackd.base.time import MINUTE
from tests.support.builders.mirror_files import FileCluster, shop
from tests.support.fakes.dashboard_cluster import running_dashboard

pytestmark = pytest.mark.needs("chromium", "root", "net")

ROW = "[...document.querySelector('[data-label=Primary]').parentNode.cells].map(cell => cell.textContent)"


def fail_over(cluster):
    cluster.lose(1)
    cluster.rounds(10)


def replace_lost_copy(cluster):
    cluster.rounds(11, MINUTE)
    cluster.until_whole("shop_data")


def test_a_mirror_is_shown_whole_then_alone_and_then_with_its_old_copy(browser, tmp_path):
    cluster = FileCluster(checked=False)
    cluster.now = time.time_ns() - 15 * MINUTE
    cluster.apply(shop("20GiB"))
    cluster.until_whole("shop_data")
    with running_dashboard(cluster) as server:
        browser.open(server.link(), "Applications")
        browser.visit("stack/shop", "Second copy")
        assert browser.run(ROW) == ["shop_data", "whole", "host1", "host2", "0% of 20 GiB"]
        browser.screenshot(tmp_path / "stack.png")

        server.apply_change(fail_over)
        assert "bring host1 back" in browser.visit("volumes", "the mirror of shop_data is alone")
        _, state, primary, *_ = browser.run(ROW)
        assert (state.startswith("alonehost1, which has the second copy, is down"), primary) == (True, "host2")
        for width in (390, 1280):
            browser.resize(width)
            browser.screenshot(tmp_path / f"alone-{width}.png")
            assert browser.run("document.documentElement.scrollWidth <= innerWidth")

        server.apply_change(replace_lost_copy)
        assert "stackd volume rm shop_data --node host1" in browser.wait_for("old copy of a mirror")
        browser.screenshot(tmp_path / "replaced.png")
