"""Tests of adding and removing root certificates in the system trust store."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.cli.commands.host.trust_store import TrustStore, find_store


def test_trust_store_runs_its_update_command_after_add_and_remove(tmp_path: Path) -> None:
    told = tmp_path / "told"
    store = TrustStore(tmp_path, ("sh", "-c", f"echo x >> {told}"))
    assert store.add("stackd-1", b"pem").read_bytes() == b"pem"
    assert (store.remove("stackd-1"), store.remove("stackd-1")) == (True, False)
    assert told.read_text() == "x\nx\n"
    assert list(tmp_path.glob("*.crt")) == []


def test_trust_store_reports_update_command_and_write_errors(tmp_path: Path) -> None:
    with pytest.raises(StackdError, match="no room"):
        TrustStore(tmp_path, ("sh", "-c", "echo no room >&2; exit 1")).add("a", b"")
    with pytest.raises(StackdError, match="cannot modify"):
        TrustStore(tmp_path / "missing", ("true",)).add("a", b"")


def test_no_system_trust_store_is_found_on_an_unknown_distribution(tmp_path: Path) -> None:
    assert find_store(tmp_path) is None
