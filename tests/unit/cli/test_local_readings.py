"""`stackd validate` loads a stack a second time only if git would give another result."""

from __future__ import annotations

import subprocess

import pytest

from stackd.cli import local_readings
from tests.support.builders.sources import write


def a_stack(keys: str) -> str:
    return f"services: {{web: {{image: 'nginx:1.27', {keys}}}}}"


@pytest.mark.parametrize(
    ("files", "is_loaded_again"),
    [
        ({"shop/stack.yaml": a_stack("env_file: web.env"), "shop/web.env": "A=b"}, False),
        ({"shop/stack.yaml": a_stack("hostname: '${NAME}'"), "shop/.env": "NAME=a", ".stackd.yaml": "dialect: compose"}, False),
        ({"shop/stack.yaml": a_stack("hostname: '${UNSET:-a}', user: '${UNSET}'")}, False),
        ({"shop/stack.yaml": a_stack("env_file: web.env"), "shop/web.env": "A=b", ".gitignore": "web.env"}, True),
        ({"shop/stack.yaml": a_stack("hostname: '${NAME}'"), "shop/.env": "NAME=a", ".gitignore": ".env"}, True),
        ({"shop/stack.yaml": a_stack("hostname: '${FROM_SHELL}'")}, True),
        ({"shop/stack.yaml": a_stack("environment: {A: '${STACKD_COMMIT}'}")}, True),
        ({"shop/stack.yaml": a_stack("volumes: ['./html:/html:ro']")}, True),
        ({"shop/stack.yaml": a_stack("volumes: ['/etc/localtime:/etc/localtime:ro']")}, False),
        ({"shop/stack.yaml": a_stack("volumes: ['/etc/localtime:/etc/localtime:ro', '../html:/html:ro']")}, True),
        ({"shop/stack.yaml": a_stack("hostname: '${FROM_SHELL}'"), "blog/stack.yaml": a_stack("hostname: a")}, True),
    ],
)
def test_validate_reuses_a_stack_only_where_that_changes_nothing(stackd, tmp_path, monkeypatch, files, is_loaded_again) -> None:
    monkeypatch.chdir(tmp_path)
    write(tmp_path, files)
    subprocess.run(["git", "init", "-q"], check=True)
    stackd.environment["FROM_SHELL"] = "a"
    loads, load = [], local_readings.load_stack
    monkeypatch.setattr(local_readings, "load_stack", lambda *given: loads.append(given) or load(*given))
    ended = stackd("validate", "--all", "-f", ".")
    assert len(loads) == is_loaded_again

    monkeypatch.setattr(local_readings, "_depends_on_place", lambda *_: True)
    assert stackd("validate", "--all", "-f", ".").out == ended.out
