"""The keys that Compose has and Swarm lacks mean the same to stackd as to the real `docker-compose`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.stack_files.compose_cli import compose_differences

EVERY_KEY = Path(__file__).parents[2] / "fixtures" / "compose" / "compose.yaml"


@pytest.mark.needs("docker-compose")
def test_config_output_matches_docker_compose_for_every_compose_key_and_env_file_form():
    assert compose_differences(EVERY_KEY) == []
