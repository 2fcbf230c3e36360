"""Where a system keeps the roots that it trusts, and what it says if it takes none."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.cli.commands.host.trust_store import TrustStore, find_store


def test_a_root_is_added_and_removed_and_the_system_is_told_each_time(tmp_path: Path) -> None:
    told = tmp_path / "told"
    store = TrustStore(tmp_path, ("sh", "-c", f"echo x >> {told}"))
    assert store.add("stackd-1", b"pem").read_bytes() == b"pem"
    assert (store.remove("stackd-1"), store.remove("stackd-1")) == (True, False)
    assert told.read_text() == "x\nx\n"
    assert list(tmp_path.glob("*.crt")) == []


def test_what_the_system_says_is_shown(tmp_path: Path) -> None:
    with pytest.raises(StackdError, match="no room"):
        TrustStore(tmp_path, ("sh", "-c", "echo no room >&2; exit 1")).add("a", b"")
    with pytest.raises(StackdError, match="can't be changed"):
        TrustStore(tmp_path / "missing", ("true",)).add("a", b"")


def test_a_system_that_is_not_known_has_no_store(tmp_path: Path) -> None:
    assert find_store(tmp_path) is None
