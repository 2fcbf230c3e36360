"""HTTP parsing doesn't depend on how the input is split, and truncated input yields only the complete requests."""

from __future__ import annotations

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from stackd.http.connection import HttpConnection
from stackd.http.messages import HttpError, Response

REQUESTS = (
    b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n",
    b"POST /hooks/shop HTTP/1.1\r\nHost: h\r\nContent-Length: 11\r\n\r\nhello world",
    b"POST /load HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n5;x=y\r\nhello\r\n6\r\n world\r\n0\r\nA: b\r\n\r\n",
    b"HEAD / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 0\r\n\r\n",
    b"\r\nPUT /\x7e HTTP/1.1\nUpgrade: h2c\nConnection: Upgrade\nContent-Length: 2\n\n\r\n",
)
WHOLE = b"".join(REQUESTS)
EXPECTED = [
    ("GET", "/metrics", b""),
    ("POST", "/hooks/shop", b"hello world"),
    ("POST", "/load", b"hello world"),
    ("HEAD", "/", b""),
    ("PUT", "/~", b"\r\n"),
]
ENDS = [sum(map(len, REQUESTS[: number + 1])) for number in range(len(REQUESTS))]


def parse_requests(pieces: list[bytes]) -> list[tuple[str, str, bytes]]:
    """Feed chunks to the parser, respond to each request, and return the complete requests."""
    connection, arriving = HttpConnection(1000), iter(pieces)
    found = []
    try:
        while True:
            while (head := connection.head()) is None:
                connection.receive(next(arriving))
            body = b""
            while (piece := connection.body()) != b"":
                if piece is None:
                    connection.receive(next(arriving))
                else:
                    body += piece
            found.append((head.method, head.path, body))
            connection.begin(Response(body=b"ok"))
            if not connection.start_next_request():
                return found
    except StopIteration:
        return found


def test_http_parser_accepts_input_split_at_any_byte() -> None:
    for offset in range(len(WHOLE) + 1):
        assert parse_requests([WHOLE[:offset], WHOLE[offset:]]) == EXPECTED


@given(st.lists(st.integers(0, len(WHOLE)), max_size=30))
def test_http_parser_accepts_input_in_arbitrary_chunks(places: list[int]) -> None:
    bounds = [0, *sorted(places), len(WHOLE)]
    assert parse_requests([WHOLE[start:end] for start, end in pairwise(bounds) if end > start]) == EXPECTED


def test_http_parser_yields_only_complete_requests_from_truncated_input() -> None:
    for offset in range(len(WHOLE)):
        assert parse_requests([WHOLE[:offset]]) == EXPECTED[: sum(end <= offset for end in ENDS)]


@given(st.integers(0, len(WHOLE) - 1), st.binary(min_size=1, max_size=3))
def test_http_parser_raises_only_http_errors_for_corrupted_input(place: int, garbage: bytes) -> None:
    assert error_status([WHOLE[:place], garbage, WHOLE[place + len(garbage) :]]) in (None, 400, 431, 501)


def error_status(pieces: list[bytes]) -> int | None:
    try:
        parse_requests(pieces)
    except HttpError as error:
        return error.status
    return None
