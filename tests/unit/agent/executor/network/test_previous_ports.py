"""The record of the ports on which each service's previous task listened."""

from __future__ import annotations

from pathlib import Path

from stackd.agent.executor.network import previous_ports
from stackd.agent.executor.network.previous_ports import PreviousPorts


def test_record_of_the_ports_that_services_last_used_survives_a_daemon_restart(tmp_path: Path) -> None:
    ports = PreviousPorts(tmp_path)
    assert ports.get("shop_web") == frozenset()
    ports.record("shop_web", {443, 80})
    ports.record("shop_db", {5432})
    ports.record("shop_db", set())
    for one in (ports, PreviousPorts(tmp_path)):
        assert (one.get("shop_web"), one.get("shop_db")) == ({80, 443}, frozenset())


def test_corrupt_file_of_the_ports_that_services_last_used_is_ignored(tmp_path: Path) -> None:
    PreviousPorts(tmp_path).record("shop_web", {80})
    (tmp_path / "former-ports").write_bytes(b'{"shop_web": [8')
    assert PreviousPorts(tmp_path).get("shop_web") == frozenset()


def test_record_of_last_used_ports_keeps_only_the_most_recent_services(tmp_path: Path) -> None:
    ports = PreviousPorts(tmp_path)
    for number in range(previous_ports.MAX_SERVICES + 1):
        ports._read()[f"s{number}"] = [80]
    ports.record("last", {80})
    assert ports.get("s0") == ports.get("s1") == frozenset()
    assert ports.get("s2") == ports.get("last") == {80}
