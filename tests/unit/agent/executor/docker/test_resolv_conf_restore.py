"""Restoring the resolv.conf of a container that leaves its cluster networks."""

from __future__ import annotations

from stackd.agent.executor.docker.network.etc_files import restore_resolv_conf


def test_restoring_a_containers_resolv_conf_replaces_its_whole_content(tmp_path) -> None:
    (tmp_path / "backup").write_text("nameserver 10.0.0.1\n")
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.11\noptions ndots:0\n")
    restore_resolv_conf(str(tmp_path / "resolv.conf"), tmp_path / "backup")
    assert (tmp_path / "resolv.conf").read_text() == "nameserver 10.0.0.1\n"


def test_restoring_resolv_conf_creates_no_file_in_a_container_that_docker_is_removing(tmp_path) -> None:
    (tmp_path / "backup").write_text("nameserver 10.0.0.1\n")
    restore_resolv_conf(str(tmp_path / "resolv.conf"), tmp_path / "backup")
    assert list(tmp_path.iterdir()) == []
