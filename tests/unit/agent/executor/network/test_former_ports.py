"""The record of the ports on which each service's previous task listened."""

from __future__ import annotations

from pathlib import Path

from stackd.agent.executor.network import previous_ports as formerports
from stackd.agent.executor.network.previous_ports import FormerPorts


def test_previous_ports_survive_a_daemon_restart(tmp_path: Path) -> None:
    ports = FormerPorts(tmp_path)
    assert ports.of("shop_web") == frozenset()
    ports.note("shop_web", {443, 80})
    ports.note("shop_db", {5432})
    ports.note("shop_db", set())
    for one in (ports, FormerPorts(tmp_path)):
        assert (one.of("shop_web"), one.of("shop_db")) == ({80, 443}, frozenset())


def test_corrupt_previous_ports_file_is_ignored(tmp_path: Path) -> None:
    FormerPorts(tmp_path).note("shop_web", {80})
    (tmp_path / "former-ports").write_bytes(b'{"shop_web": [8')
    assert FormerPorts(tmp_path).of("shop_web") == frozenset()


def test_previous_ports_keeps_only_the_most_recent_services(tmp_path: Path) -> None:
    ports = FormerPorts(tmp_path)
    for number in range(formerports.MOST + 1):
        ports._read()[f"s{number}"] = [80]
    ports.note("last", {80})
    assert ports.of("s0") == ports.of("s1") == frozenset()
    assert ports.of("s2") == ports.of("last") == {80}
