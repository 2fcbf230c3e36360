"""After the leader has died, a limited user finds a slow request, a 502 and a memory spike in the dashboard of three nodes."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

import pytest

from tests.integration.cluster.last_night_support import SPIKE_BYTES, LastNight, after_a_bad_night
from tests.support.clients.browser import Browser

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "chromium"), pytest.mark.long, pytest.mark.timeout(900)]

PLOT = "[...document.querySelectorAll('figure')].find(one => one.innerText.startsWith('%s'))"
PATIENCE = 90


@pytest.fixture(scope="module")
def last_night(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LastNight]:
    with after_a_bad_night(tmp_path_factory.mktemp("ann")) as night:
        yield night


@pytest.fixture(scope="module")
def ann(last_night: LastNight, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    node = last_night.other
    with (
        node.cli_in_background("ui", "--no-browser", "--context", str(last_night.context)) as ui,
        Browser(tmp_path_factory.mktemp("browser"), enter=node.host_of.enter) as browser,
    ):
        browser.open(ui.stdout.readline().split()[1], "shop", PATIENCE)
        yield browser


def show(browser: Browser, view: str, *texts: str) -> str:
    browser.visit(view, "")
    return [browser.wait_for(text, PATIENCE) for text in texts][-1]


@pytest.mark.parametrize(
    ("plot", "texts"),
    [
        ("Errors", ("POST shop.test/drop", "the task closed the connection", "release 1")),
        ("Slow answers", ("POST shop.test/slow", "shop_web.1")),
    ],
)
def test_peak_of_the_month_leads_to_its_request(last_night: LastNight, ann: Browser, plot: str, texts: tuple[str, ...]) -> None:
    show(ann, "stack/shop?period=30d", f"The history of {last_night.dead.name} is missing", plot)
    ann.run(f"{PLOT % plot}.querySelector('.peak').click()")
    for text in (*texts, f"The requests of {last_night.dead.name} are missing"):
        ann.wait_for(text, PATIENCE)
    shown = ann.wait_for('"POST /', PATIENCE)  # a line of the task's own log
    assert "shop.test/slow?" not in shown
    assert "blog" not in shown


def test_memory_plot_has_the_spike(ann: Browser) -> None:
    show(ann, "usage?period=30d", "Highest memory", "peak")
    peak = re.search(r"peak ([\d.]+) MiB", str(ann.run(f"{PLOT % 'Memory'}.innerText")))
    assert peak is not None
    assert SPIKE_BYTES < float(peak[1]) * 2**20 < 2 * SPIKE_BYTES, "the other stack's spike isn't added"


def test_nothing_of_the_other_stack_or_the_nodes_is_shown_or_sent(ann: Browser) -> None:
    now = time.time_ns() // 1_000_000
    hour = f"from={now - 3_600_000}&until={now}"
    pages = {
        "usage": ("Highest memory", "Releases and incidents"),
        f"moment?{hour}": ("shop.test/drop", "Highest memory"),
        "nodes": ("3 nodes", "Not available to a user who is limited"),
        "volumes": ("Not available to a user who is limited",),
        "events": ("shop_web",),
    }
    for view, texts in pages.items():
        assert not re.search("blog|Disk", show(ann, view, *texts)), view
    for scope in ("", "&stack=blog", "&service=blog_web", "&stack=shop&service=blog_web", "&route=blog.test"):
        for path in ("usage?points=0", "usage?points=60", "requests?"):
            answer = ann.run(f"fetch('{path}&from_ms={now - 3_600_000}{scope}').then((response) => response.json())")
            assert "code" in answer or "blog" not in str(answer), (path, scope)
    show(ann, f"moment/blog?{hour}", "The events are not available", "The log can't be read")
