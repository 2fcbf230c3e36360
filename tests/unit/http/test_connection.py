"""Parsing of HTTP requests and serialization of responses on one connection."""

from __future__ import annotations

import pytest

from stackd.http.connection import HttpConnection
from stackd.http.messages import HttpError, RequestHead, Response


def parse(text: bytes, head_bytes: int = 1000) -> tuple[HttpConnection, RequestHead | None]:
    connection = HttpConnection(head_bytes)
    connection.receive(text)
    return connection, connection.head()


def error_status(text: bytes, head_bytes: int = 1000) -> int:
    with pytest.raises(HttpError) as caught:
        parse(text, head_bytes)
    return caught.value.status


def test_http_parser_returns_method_path_query_headers_and_raw_bytes() -> None:
    text = b"GET /a%20b?x=1&y=&x=2 HTTP/1.1\r\nHost: h\r\nX-Two: 1\r\nx-two: 2\r\nName: J\xfcrgen\r\n\r\n"
    _, head = parse(text)
    assert head is not None
    assert (head.method, head.path, head.query, head.parameters) == ("GET", "/a%20b", "x=1&y=&x=2", {"x": "2", "y": ""})
    assert head.headers == {"host": "h", "x-two": "1, 2", "name": "Jürgen"}
    assert head.raw == text


def test_http_parser_reduces_an_absolute_form_target_to_its_path() -> None:
    for target in (b"http://node1:9323/metrics?x=1", b"HTTPS://[::1/metrics?x=1", b"/metrics?x=1"):
        _, head = parse(b"GET " + target + b" HTTP/1.1\r\nHost: node1\r\n\r\n")
        assert head is not None
        assert (head.path, head.query) == ("/metrics", "x=1")


def test_host_header_may_be_omitted_but_not_repeated() -> None:
    _, head = parse(b"GET / HTTP/1.1\r\n\r\n")
    assert head is not None
    assert head.headers == {"host": ""}
    assert error_status(b"GET / HTTP/1.1\r\nHost: a\r\nhost: b\r\n\r\n") == 400


def test_http_parser_skips_empty_lines_before_a_request() -> None:
    _, head = parse(b"\r\n\r\nGET / HTTP/1.0\n\n")
    assert head is not None


@pytest.mark.parametrize(
    "text",
    [
        b"\x16\x03\x01\x02\x00",  # TLS handshake on a plain HTTP port
        b"GET\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        b"GET / HTTP/1.1\r\nA : 1\r\n\r\n",
        b"GET /\x00 HTTP/1.1\r\n\r\n",
    ],
)
def test_malformed_request_returns_400(text: bytes) -> None:
    assert error_status(text) == 400


def test_request_head_one_byte_over_the_limit_returns_431() -> None:
    text = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"
    assert parse(text, len(text))[1] is not None
    assert error_status(text, len(text) - 1) == 431
    assert error_status(b"G" * 11, 10) == 431


def test_response_sets_content_length_and_omits_the_body_for_head() -> None:
    for method, body in ((b"GET", b"hello"), (b"HEAD", b"")):
        connection, _ = parse(method + b" / HTTP/1.1\r\n\r\n")
        response = connection.begin(Response(body=b"hello", headers={"X-A": "1"}))
        assert response == b"HTTP/1.1 200 OK\r\nX-A: 1\r\nContent-Length: 5\r\n\r\n" + body
        assert connection.start_next_request()


def test_connection_closes_if_the_request_body_was_not_read() -> None:
    connection, _ = parse(b"POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhel")
    assert b"\r\nConnection: close\r\n" in connection.begin(Response(404))
    assert not connection.start_next_request()


def test_connection_is_reused_if_the_unread_request_body_is_already_buffered() -> None:
    connection, _ = parse(b"POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhelloGET /next HTTP/1.1\r\n\r\n")
    assert b"Connection" not in connection.begin(Response(404))
    assert connection.start_next_request()
    following = connection.head()
    assert following is not None
    assert following.path == "/next"


def test_response_headers_with_line_breaks_or_non_latin_1_text_are_rejected() -> None:
    connection, _ = parse(b"GET / HTTP/1.1\r\n\r\n")
    for value in ("a\r\nSet-Cookie: b", "名"):
        with pytest.raises(ValueError):  # noqa: PT011 - of h11, or of the encoding
            connection.begin(Response(headers={"X-A": value}))
    assert connection.begin(Response(500)).startswith(b"HTTP/1.1 500 Internal Server Error\r\n")


def test_error_response_can_be_sent_after_a_malformed_request() -> None:
    for text in (b"\x16\x03", b"GET\r\n\r\n"):
        connection, _ = parse(b"HEAD / HTTP/1.1\r\n\r\n" + text)
        connection.begin(Response())
        assert connection.start_next_request()
        with pytest.raises(HttpError) as caught:
            connection.head()
        response = connection.begin(caught.value.response, is_last=True)
        assert response.startswith(b"HTTP/1.1 400 Bad Request\r\n")
        assert response.endswith(f"\r\n\r\n{caught.value.text}\n".encode())
