"""Hosts files list a task's overlay address if both tasks have one on the shared network."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.agent.executor.network.hosts_files import HostsEntry, HostsFiles, host_resolv_conf
from stackd.base.ids import TaskId


def a_member(directory: Path, name: str, number: int, *, front: str = "") -> HostsEntry:
    names = {"front": (name, f"tasks.{name}")}
    addresses = {"front": front} if front else {}
    return HostsEntry("shop", f"10.213.0.{number}", names, directory / name, "", addresses=addresses)


def test_hosts_files_use_overlay_addresses_and_fall_back_to_bridge_addresses(tmp_path: Path) -> None:
    hosts_files = HostsFiles()
    for number, name in enumerate(("api", "web", "old"), start=2):
        hosts_files.register(TaskId(name), a_member(tmp_path, name, number, front=f"10.0.0.{number}" if name != "old" else ""))
        hosts_files.announce(TaskId(name))
    assert (tmp_path / "api").read_text().splitlines() == [
        "10.0.0.2\tapi tasks.api",
        "10.0.0.3\tweb tasks.web",
        "10.213.0.4\told tasks.old",
    ]
    assert (tmp_path / "old").read_text().splitlines() == [
        "10.213.0.2\tapi tasks.api",
        "10.213.0.3\tweb tasks.web",
        "10.213.0.4\told tasks.old",
    ]


@pytest.mark.parametrize("loopback", ["127.0.0.53", "::1"])
def test_loopback_nameserver_of_either_family_is_left_out_where_it_is_unreachable(tmp_path, loopback):
    path = tmp_path / "resolv.conf"
    path.write_text(f"nameserver {loopback}\nnameserver 2001:db8::1\n")
    assert host_resolv_conf(reachable=False, path=path, upstream_path=tmp_path / "missing") == "nameserver 2001:db8::1\n"
