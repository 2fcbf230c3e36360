"""Tests of log entry compression and of the handling of corrupt entries."""

from __future__ import annotations

import zlib

import pytest

from stackd.engine.state import log_entry
from stackd.engine.state.log_entry import COMPRESSED_FROM_BYTES, pack, unpack
from stackd.engine.state.store import Store


@pytest.mark.parametrize("size", [0, 1, COMPRESSED_FROM_BYTES - 1, COMPRESSED_FROM_BYTES, 10 * COMPRESSED_FROM_BYTES])
def test_log_entry_round_trips_at_any_size(size: int) -> None:
    content = (b"\x93settings" * size)[:size]
    assert unpack(pack(content)) == content


def test_only_large_log_entries_are_compressed() -> None:
    assert len(pack(b"\x93" + b"replicas" * 100_000)) < 10_000
    assert pack(b"\x93abc") == b"\x93abc"


def test_decompression_rejects_corrupt_and_oversized_raft_log_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = pack(b"\x93" + bytes(COMPRESSED_FROM_BYTES))
    for broken in (whole[:-3], whole + b"x", b"\x78nonsense"):
        with pytest.raises(ValueError, match="entry"):
            unpack(broken)
    monkeypatch.setattr(log_entry, "CONTENT_BYTES_MAX", 1000)
    with pytest.raises(ValueError, match="too large"):
        unpack(zlib.compress(bytes(2000)))


def test_store_skips_and_counts_a_corrupt_log_entry() -> None:
    store = Store()
    store.apply(1, b"\x78nonsense")
    assert (store.index, store.view.version, store.undecodable) == (1, 0, 1)
