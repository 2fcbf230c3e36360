"""Helpers that `test_inner_tiers.py` shares with other tests."""

import asyncio
import json

from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import run

LOAD_SECONDS = 15
PROGRAMS = {
    "nginx": Program(ports=(80,)),
    "app": Program(ports=(8000,), load_seconds=LOAD_SECONDS),
    "grpc": Program(ports=(50051,), load_seconds=LOAD_SECONDS),
    "metrics-only": Program(ports=(9090,)),
    "both": Program(ports=(8000, 9090)),
    "local": Program(ports=(8000,), address="127.0.0.1"),
    "silent": Program(),
}


def stack(image, keys=None, **extension):
    update = {"progress_deadline": "30s"} | extension.pop("update", {})
    services = {
        "proxy": {"image": "nginx:1", "depends_on": ["app"], "x-stackd": {"route": "shop.example.com:80"}},
        "app": {"image": image, "x-stackd": {"update": update, **extension}, **(keys or {})},
    }
    return json.dumps({"services": services})


def play(first, story):
    async def main():
        async with ProgramCluster(PROGRAMS, nodes=1).running() as cluster:
            deployed = await cluster.run_on_file("apply", first)
            assert deployed.exit_code == 0, deployed.output
            await asyncio.sleep(LOAD_SECONDS + 5)
            await story(cluster)

    run(main())
