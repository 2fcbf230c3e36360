"""Pausing a container, as a backup does, reaches Docker."""

import asyncio
from types import SimpleNamespace

from stackd.agent.executor.docker.engine.engine import DockerEngine


def test_container_is_paused_until_it_is_unpaused(tmp_path):
    paused = set()
    engine = DockerEngine(f"unix://{tmp_path}/docker.sock")
    engine._client = SimpleNamespace(pause=paused.add, unpause=paused.remove, end_streams=lambda: None)
    try:
        engine.pause("c1").result()
        assert paused == {"c1"}
        engine.unpause("c1").result()
        assert not paused
    finally:
        asyncio.run(engine.close())
