"""Everyday commands spend most of their time on imports, so they load only what they use."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = """
import sys
from stackd.cli.main import Invocation, run
code = run(sys.argv[1:], Invocation())
print(code, *sys.modules)
"""
NEVER = {"cryptography", "rich", "stackd.spec.routing.traefik"}


@pytest.mark.parametrize(
    ("arguments", "exit_code", "unused"),
    [
        ("--help", "0", {"jsonschema", "msgspec", "stackd.api.views"}),
        (
            "validate -f shop.yaml",
            "0",
            {"asyncio", "grpc", "stackd.api.views", "stackd.spec.routing.redirects", "stackd.spec.template"},
        ),
        ("rollback shop --yes --host unix:///nonexistent/stackd.sock", "1", {"ruamel.yaml", "stackd.spec.load"}),
        (
            "status --host unix:///nonexistent/stackd.sock",
            "1",
            {"jsonschema", "ruamel.yaml", "stackd.engine.admit", "stackd.spec.plain"},
        ),
    ],
)
def test_command_imports_only_the_code_that_it_runs(tmp_path: Path, arguments: str, exit_code: str, unused: set[str]) -> None:
    """If this fails, `python -X importtime -m stackd.cli ...` shows the chain of imports."""
    (tmp_path / "shop.yaml").write_text('services: {web: {image: "nginx:1.27"}}')
    command = [sys.executable, "-c", PROGRAM, *arguments.split()]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout
    code, *loaded = output.splitlines()[-1].split()
    assert code == exit_code
    assert (NEVER | unused).intersection(loaded) == set()
