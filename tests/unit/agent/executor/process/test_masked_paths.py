"""Tests of masking home directories and password hashes for tasks that run on the host's root filesystem."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.process.plan import masked_paths
from stackd.agent.executor.process.plan.masked_paths import HomeMask
from stackd.spec.stack import ContainerSpec, Healthcheck

PATH = "/usr/local/bin:/usr/bin:/bin"


@pytest.fixture
def host(tmp_path: Path) -> Path:
    """Create home directories for root, ann and bob. Ann's virtualenv links to a Python in bob's home."""
    for folder in (
        "root/.ssh",
        "root/.pyenv/shims",
        "home/ann/app/.venv/bin",
        "home/bob/.ssh",
        "home/bob/pythons/3/bin",
        "srv",
    ):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "home/bob/pythons/3/bin/python3").touch()
    (tmp_path / "home/ann/app/.venv/bin/python").symlink_to(tmp_path / "home/bob/pythons/3/bin/python3")
    (tmp_path / "srv/app").symlink_to(tmp_path / "home/ann/app")
    return tmp_path


def seen(host: Path, *, path: str = PATH, **container: Any) -> set[str]:
    """Return the visible paths, relative to the fake host root. `@` in an argument is replaced with that root."""
    words = {key: _placed(value, host) for key, value in container.items()}
    words.setdefault("command", ("serve",))
    homes = HomeMask(str(host / "root"), str(host / "home"))
    emptied, shown = homes.masked_and_visible(ContainerSpec(image="x", **words), path.replace("@", str(host)))
    assert {str(host / "root"), str(host / "home")} - set(shown) == set(emptied)
    return {place.removeprefix(f"{host}/") for place in shown}


def _placed(value: Any, host: Path) -> Any:
    return value.replace("@", str(host)) if isinstance(value, str) else tuple(one.replace("@", str(host)) for one in value)


def test_home_directories_are_hidden_from_a_service_that_refers_to_none(host: Path) -> None:
    assert seen(host) == set()
    assert seen(host, command=("sh", "-c", "curl http://x/home/ann; cd ./home/ann; ls @/srv")) == set()


@pytest.mark.parametrize(
    "words",
    [
        {"working_dir": "@/home/ann/app"},
        {"command": ("@/home/ann/app/run", "--now")},
        {"command": ("sh", "-c", "cd @/home/ann && exec ./run")},
        {"command": ("serve", "--config=@/home/ann/app.toml")},
        {"env": ("CONFIG=@/home/ann/app.toml",)},
        {"working_dir": "@/srv/app"},
    ],
)
def test_home_directory_is_visible_to_a_service_that_refers_to_it(host: Path, words: dict[str, Any]) -> None:
    assert seen(host, **words) == {"home/ann"}


def test_home_directory_named_in_the_health_check_is_visible(host: Path) -> None:
    check = Healthcheck(test=("CMD-SHELL", f"test -f {host}/home/ann/up"))
    homes = HomeMask(str(host / "root"), str(host / "home"))
    assert homes.masked_and_visible(ContainerSpec(image="x", healthcheck=check), PATH)[1] == (str(host / "home/ann"),)


@pytest.mark.parametrize("program", ["@/home/ann/app/.venv/bin/python", ".venv/bin/python"])
def test_symlinked_program_makes_its_target_directory_in_another_home_visible(host: Path, program: str) -> None:
    assert seen(host, command=(program, "app.py"), working_dir="@/home/ann/app") == {"home/ann", "home/bob/pythons"}


def test_glob_in_a_home_path_makes_all_home_directories_visible(host: Path) -> None:
    assert seen(host, command=("sh", "-c", "tar c @/home/*/mail")) == {"home"}
    assert seen(host, command=("tar", "c", "@/home")) == {"home"}


def test_path_entry_in_a_home_directory_exposes_only_its_top_level_subdirectory(host: Path) -> None:
    assert seen(host, path=f"@/root/.pyenv/shims:{PATH}") == {"root/.pyenv"}
    (host / "srv/python").symlink_to(host / "home/bob/pythons/3/bin/python3")
    assert seen(host, path=f"@/srv:{PATH}") == {"home/bob/pythons", "home/ann/app"}


def test_home_directory_of_the_task_user_is_visible(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (host / "passwd").write_text(f"root:x:0:0::{host}/root:/bin/sh\nann:x:1000:1000::{host}/home/ann:/bin/sh\n")
    rows = masked_paths.users._rows
    monkeypatch.setattr(masked_paths.users, "_rows", lambda path: rows(str(host / "passwd")))
    assert seen(host, user="ann") == {"home/ann"}
    assert seen(host, user="1000:50") == {"home/ann"}
    assert seen(host, user="root") == set()
    assert seen(host, command=("sh", "-c", "cat ~/notes")) == {"root"}
    assert seen(host, command=("sh", "-c", 'cat "$HOME"/notes')) == {"root"}
    assert seen(host, command=("sh", "-c", "cat notes~ a~b")) == set()


def test_masked_shadow_file_keeps_accounts_but_drops_password_hashes(tmp_path: Path) -> None:
    shadow = tmp_path / "shadow"
    shadow.write_text(
        "root:$y$j9T$abc:19000:0:99999:7:::\nann:!$6$x$y:1::::::\ndaemon:*:1::::::\nnew:!:1::::::\nopen::1::::::\n"
    )
    told = masked_paths._without_hashes(str(shadow)).decode().splitlines()
    assert told == ["root:*:19000:0:99999:7:::", "ann:*:1::::::", "daemon:*:1::::::", "new:!:1::::::", "open::1::::::"]
