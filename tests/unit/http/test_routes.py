"""Routing of HTTP requests to handlers."""

from __future__ import annotations

import asyncio

import pytest

from stackd.http.messages import HttpError, Request, RequestHead, Response
from stackd.http.routes import Route, Routes


def handler_returning(word: str) -> object:
    async def handler(request: Request, **names: str) -> Response:
        return Response(body=" ".join([word, *names.values()]).encode())

    return handler


ROUTES = Routes(
    Route("GET", "/", handler_returning("page")),
    Route("GET", "/hooks", handler_returning("list")),
    Route("POST", "/hooks/{name}", handler_returning("hook")),
    Route("GET", "/hooks/{name}", handler_returning("one")),
    Route("GET", "/{kind}/{name}/log", handler_returning("log")),
)


def dispatch(method: str, path: str) -> bytes:
    async def read() -> bytes:
        return b""

    head = RequestHead(method=method, path=path, query="", headers={}, raw=b"")
    return asyncio.run(ROUTES(Request(head=head, address="", certificate=b"", read=read))).body


@pytest.mark.parametrize(
    ("method", "path", "answer"),
    [
        ("GET", "/", b"page"),
        ("HEAD", "/hooks", b"list"),
        ("POST", "/hooks/shop", b"hook shop"),
        ("GET", "/hooks/shop", b"one shop"),
        ("GET", "/hooks/a%2Fb%20c", b"one a/b c"),
        ("GET", "/tasks/web.1/log", b"log tasks web.1"),
    ],
)
def test_routes_dispatch_to_the_matching_handler_with_path_arguments(method: str, path: str, answer: bytes) -> None:
    assert dispatch(method, path) == answer


@pytest.mark.parametrize("path", ["/hook", "/hooks/", "/hooks/a/b", "//", "", "*"])
def test_unknown_path_returns_404(path: str) -> None:
    with pytest.raises(HttpError) as caught:
        dispatch("GET", path)
    assert caught.value.status == 404


def test_unsupported_method_returns_405_with_an_allow_header() -> None:
    with pytest.raises(HttpError) as caught:
        dispatch("DELETE", "/hooks/shop")
    assert (caught.value.status, caught.value.headers) == (405, {"Allow": "POST, GET, HEAD"})
