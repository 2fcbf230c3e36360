"""The keys that Compose has and Swarm lacks mean the same to stackd as to the real `docker-compose`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.sources import write
from tests.support.stack_files.compose_cli import compose_differences

EVERY_KEY = Path(__file__).parents[2] / "fixtures" / "compose" / "compose.yaml"


@pytest.mark.needs("docker-compose")
def test_config_output_matches_docker_compose_for_every_compose_key_and_env_file_form():
    assert compose_differences(EVERY_KEY) == []


@pytest.mark.needs("docker-compose")
def test_config_output_matches_docker_compose_for_merged_includes_repeated_items_and_the_project_name(tmp_path):
    files = {
        "compose.yaml": """\
include: [part.yaml]
services:
  app:
    image: new
    extends: {file: base.yaml, service: used}
    environment: [A=1, A=1, "PROJECT=${COMPOSE_PROJECT_NAME}"]
    labels: ["path=^/a$"]
    volumes: ["/old:/data", "/new:/data"]
""",
        "part.yaml": "services: {app: {image: old, user: ann}}",
        "base.yaml": "services: {used: {hostname: box}, unused: {volumes: null}}",
    }
    write(tmp_path, files)
    assert compose_differences(tmp_path / "compose.yaml") == []
