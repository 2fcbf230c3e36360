"""Tests of the gRPC channel options. gRPC silently ignores unknown options."""

from __future__ import annotations

from pathlib import Path

import pytest
from grpc._cython import cygrpc

from stackd.api.transport import client, mtls, server

OPTIONS = {name for name, _ in (*mtls.SERVER_OPTIONS, *mtls.CLIENT_OPTIONS, *server.OPTIONS, *client.OPTIONS)}


@pytest.fixture(scope="module")
def library() -> bytes:
    return Path(cygrpc.__file__).read_bytes()


@pytest.mark.parametrize("option", sorted(OPTIONS))
def test_every_grpc_option_is_known_to_the_library(option: str, library: bytes) -> None:
    assert option.encode() + b"\0" in library


def test_server_permits_the_clients_keepalive_ping_rate() -> None:
    allowed = dict(mtls.SERVER_OPTIONS)["grpc.http2.min_ping_interval_without_data_ms"]
    assert allowed < dict(mtls.CLIENT_OPTIONS)["grpc.keepalive_time_ms"]
