"""The size and age of the kept requests, and the search through them."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from stackd.base.time import DAY, HOUR, SECOND, Instant
from stackd.ingress.requests.keeper import RequestKeeper
from stackd.ingress.requests.pipe import open_pipe
from stackd.ingress.requests.records import GapCause, NodeRequests, RequestFilter, Selector
from stackd.ingress.requests.search import search
from stackd.ingress.requests.store import RequestStore
from tests.support.builders.kept_requests import a_request

NOW = Instant(time.time_ns() - HOUR)


def find(store: RequestStore, **filters: Any) -> NodeRequests:
    return search(store.segments(), store.gaps(), RequestFilter(**{"limit": 10} | filters))


def test_flood_stays_within_the_size_displaces_only_its_own_stack_and_leaves_a_gap(tmp_path: Path) -> None:
    store = RequestStore(tmp_path, max_bytes=1 << 20)
    store.append("shop", [a_request(NOW)], NOW)
    for step in range(30):
        store.append("blog", [a_request(NOW + step, "blog")] * 500, Instant(NOW + step))
        assert sum(path.stat().st_size for path in tmp_path.iterdir()) <= 1 << 20

    for reader in (store, RequestStore(tmp_path)):
        assert find(reader, allowed_stacks=("shop",)) == NodeRequests(requests=(a_request(NOW),))
        (gap,) = find(reader, allowed_stacks=("blog",), until=NOW).gaps
        assert (gap.cause, gap.stack) == (GapCause.NO_ROOM, "blog")
        assert find(reader, since=gap.until + 1).gaps == ()


def test_files_are_deleted_after_seven_days(tmp_path: Path) -> None:
    store = RequestStore(tmp_path)
    for at in (NOW, Instant(NOW + DAY)):
        store.append("shop", [a_request(at)], at)

    store.expire(Instant(NOW + 7 * DAY + 1))
    assert [request.at for request in find(store).requests] == [NOW + DAY]
    store.expire(Instant(NOW + 8 * DAY + 1))
    assert list(tmp_path.iterdir()) == []


def test_half_written_line_costs_no_other_request(tmp_path: Path) -> None:
    RequestStore(tmp_path).append("shop", [a_request(NOW)], NOW)
    (file,) = tmp_path.iterdir()
    file.write_bytes(file.read_bytes() + b'["r",17')

    store = RequestStore(tmp_path)
    store.append("shop", [a_request(NOW + 1)], NOW)
    assert len(find(store).requests) == 2


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, [0, 1, 2]),
        ({"with_unrouted": True}, [0, 1, 2, 3]),
        ({"limit": 2}, [1, 2]),
        ({"limit": 0}, []),
        ({"limit": 1, "allowed_stacks": ("sh*",)}, [1]),
        ({"selectors": (Selector(service="blog_web"), Selector(task="other"))}, [1, 2]),
        ({"statuses": ((200, 299), (504, 504))}, [1, 2]),
        ({"slower_ns": 2 * SECOND}, [1]),
        ({"since": NOW + 1, "until": NOW + 1}, [1]),
    ],
)
def test_search_returns_the_newest_that_pass_the_filter(tmp_path: Path, filters: dict[str, Any], expected: list[int]) -> None:
    store = RequestStore(tmp_path)
    requests = (
        a_request(NOW + 1, status=200, wait_ms=2000, task_id="other"),
        a_request(NOW),
        a_request(NOW + 2, "blog", status=504),
        a_request(NOW + 3, "", service=""),
    )
    for request in requests:
        store.append(request.stack, [request], request.at)

    found = find(store, **filters)
    assert [request.at - NOW for request in found.requests] == expected
    assert found.has_more == ("limit" in filters)


def test_request_that_cannot_be_written_leaves_a_gap(tmp_path: Path) -> None:
    (tmp_path / "requests").write_text("not a folder")
    line = (
        f'{{"client":"::1","status":503,"bytes":1,"milliseconds":1,"task":"-","termination":"SC","arrived_ms":{NOW // 10**6},'
        '"wait_ms":1,"target":"-","backend":"webhooks","inner":"-","dropped_by":"-","refusal":"-","path":"/"}\n'
    )
    keeper = RequestKeeper(tmp_path / "requests")
    try:
        keeper.attach(tmp_path)
        with open_pipe(tmp_path) as pipe:
            pipe.write(f"a message of HAProxy\n{line}".encode())
        (gap,) = keeper.search(RequestFilter(limit=1, with_unrouted=True)).gaps
    finally:
        keeper.close()
    assert (gap.cause, gap.count) == (GapCause.UNWRITTEN, 1)
