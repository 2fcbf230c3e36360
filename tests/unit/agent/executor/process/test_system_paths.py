"""Tests of the host paths that a task without `host` sees."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.agent.executor.process.plan import system_paths
from stackd.agent.executor.process.plan.system_paths import is_confined, visible_paths
from stackd.engine.state.host_policy import is_within


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create an allowed directory, and a home with keys and with programs on the daemon's PATH."""
    monkeypatch.setattr(system_paths, "_REPLACED", ())
    for folder in ("srv/app", "ann/.ssh", "ann/.local/bin", "ann/.local/lib", "ann/.local/share"):
        (tmp_path / folder).mkdir(parents=True)
    return tmp_path


def seen(host: Path, *allowed: str) -> set[str]:
    paths = visible_paths(tuple(f"{host}/{entry}" for entry in allowed), f"{host}/ann/.local/bin:{host}/ann:.")
    return {path.removeprefix(f"{host}/") for path in paths if is_within(path, str(host))}


def test_task_sees_allowlisted_paths_and_programs_but_not_the_home_directory_around_them(host: Path) -> None:
    assert seen(host, "srv") == {"srv", "ann/.local/bin", "ann/.local/lib"}


def test_visible_paths_follow_an_allowed_symlink_but_not_one_inside_an_allowed_directory(host: Path) -> None:
    (host / "data").symlink_to(host / "srv")
    (host / "srv/link").symlink_to(host / "ann/.ssh")
    assert {"data", "srv"} <= seen(host, "data")
    assert "ann/.ssh" not in seen(host, "srv", "srv/link")


@pytest.mark.parametrize("path", ["/etc/shadow", "/etc/ssl/private", "/etc/ssh", "/var/lib/docker", "/root", "/home"])
def test_visible_paths_exclude_credentials_and_data_of_the_host(path: str) -> None:
    assert not any(is_within(path, shown) for shown in visible_paths(("/srv",), "/usr/bin"))


def test_task_sees_only_part_of_the_hosts_filesystem_unless_the_allowlist_covers_all_of_it() -> None:
    assert [is_confined(allowed) for allowed in ((), ("/srv",), ("/",), ("host",))] == [True, True, False, False]
