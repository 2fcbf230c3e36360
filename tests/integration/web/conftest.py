"""The browser that the tests of a module share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.clients.browser import Browser
from tests.support.fakes.dashboard_cluster import DashboardServer
from tests.support.hosts.namespaces import loopback_host


@pytest.fixture(scope="module")
def shared_browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """Run the browser and the dashboards on their own host. Chromium aborts requests when other tests add interfaces."""
    with loopback_host() as host, pytest.MonkeyPatch.context() as patch:
        start = DashboardServer.start
        patch.setattr(DashboardServer, "start", lambda server: host.call(lambda: start(server)))
        options = ("--hide-scrollbars", "--host-resolver-rules=MAP *.test 127.0.0.1", "--no-proxy-server")
        with Browser(tmp_path_factory.mktemp("browser"), enter=host.enter, more=options) as browser:
            yield browser


@pytest.fixture
def browser(shared_browser: Browser) -> Browser:
    """Provide the browser without the previous test's page, which reports errors since its server has stopped."""
    shared_browser.reset()
    return shared_browser
