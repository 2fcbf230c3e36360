"""Tests that the stackd package contains all its files, and works when installed outside the checkout."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from stackd.util.source_files import build_files
from tests.integration.install.conftest import run
from tests.support.hosts.node import free_port

pytestmark = pytest.mark.needs("git")

SCHEMAS = {"spec/stack.schema.json", "spec/settings.schema.json"}


def _files(package: Path) -> set[str]:
    return {str(path.relative_to(package)) for path in package.rglob("*") if path.is_file() and "__pycache__" not in path.parts}


def _expected_files(repository: Path) -> set[str]:
    return _files(repository / "stackd") | SCHEMAS | {f"build_files/{name}" for name in build_files(repository)}


def _package(programs: Path) -> Path:
    return Path(run(programs / "python", "-c", "import stackd; print(stackd.__path__[0])").strip())


def _commit(programs: Path) -> str:
    return json.loads(run(programs / "stackd", "version", "-o", "json"))["commit"]


def _head(repository: Path) -> str:
    return run("git", "-C", repository, "rev-parse", "HEAD").strip()


def test_pip_install_from_a_git_url_includes_all_package_files_and_the_commit(repository: Path, programs: Path) -> None:
    assert programs.parent in _package(programs).parents
    assert _files(_package(programs)) == _expected_files(repository)
    assert _commit(programs) == _head(repository)


def test_pip_install_from_an_sdist_includes_all_package_files_and_the_commit(
    repository: Path, install: Callable[[str], Path], tmp_path: Path
) -> None:
    build = "import sys; from setuptools.build_meta import build_sdist; build_sdist(sys.argv[1])"
    run(sys.executable, "-c", build, tmp_path, cwd=repository)
    (package,) = tmp_path.glob("stackd-*.tar.gz")
    programs = install(str(package))
    assert _files(_package(programs)) == _expected_files(repository)
    assert _commit(programs) == _head(repository)
    assert run("git", "-C", repository, "status", "--porcelain") == ""


@pytest.mark.long
def test_installed_package_runs_the_demo(programs: Path, tmp_path: Path) -> None:
    port = free_port()
    demo = (programs / "python", "-m", "stackd.cli.demo", "--once", "--executor", "process", "--port", str(port))
    assert f"http://127.0.0.1:{port}/ responds: Hello from stackd" in run(*demo, cwd=tmp_path)


def test_installed_package_runs_commands_that_need_no_daemon(programs: Path, tmp_path: Path) -> None:
    stackd = programs / "stackd"
    run(stackd, "new", "shop", cwd=tmp_path)
    assert run(stackd, "validate", "-f", "shop", cwd=tmp_path) == "1 file, no errors\n"
    assert json.loads(run(stackd, "schema", cwd=tmp_path))["$schema"]
    assert "_stackd_completion" in run(stackd, "completion", "bash", cwd=tmp_path)
    assert f"ExecStart={stackd} daemon " in run(stackd, "service-unit", "install", "--dry-run", cwd=tmp_path)
