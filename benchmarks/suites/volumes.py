"""Benchmark of backing up and moving a 384 MB volume: `make bench NAME=volumes`. Needs root and restic, and takes two minutes.

held_ms_384mb                   time that a backup pauses a service that writes 1 MB/s; the longest of three
backup_unchanged_over_restic    duration of `stackd volume backup` for an unchanged volume, relative to plain restic
move_outage_s_384mb             time between the service's last write on the old node and its first on the new one

The restic repository is a local directory. Hosts are network namespaces.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.support.figures import figure, ratio
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

FILES, FILE_BYTES = 3072, 128 * 1024
ROUNDS = 3
PASSWORD = "bench"

SERVICE = """
import os, time
beat = os.open("/data/beat", os.O_WRONLY | os.O_CREAT)
def say(file): os.pwrite(file, b"%020.6f" % time.time(), 0)
say(os.open("/data/started", os.O_WRONLY | os.O_CREAT))
turn = 0
while True:
    if not os.path.exists("/data/quiet"):
        say(beat)
        turn += 1
        if turn % 50 == 0:
            with open(f"/data/written{turn // 50 % 16}", "wb") as file: file.write(os.urandom(1 << 20))
    time.sleep(0.02)
"""

STACK = {
    "x-stackd": {"executor": "process"},
    "services": {
        "one": {
            "image": "any",
            "command": ["python3", "-c", SERVICE],
            "volumes": ["data:/data"],
            "stop_grace_period": "1s",
        }
    },
    "volumes": {"data": {}},
}


def run_cli(node: ClusterNode, *arguments: str | Path) -> str:
    done = node.cli(*arguments, seconds=120)
    assert done.code == 0, f"{arguments}: {done.err}\n{node.report()}"
    return done.out


def volume_path(node: ClusterNode) -> Path:
    return node.data / "process/volumes/bench_data/_data"


def volume_node(cluster: Cluster) -> ClusterNode:
    task = cluster.eventually(lambda: cluster[0].running_tasks("bench_one"), "the service runs")[0]
    return cluster.named(task.node)


def fill(directory: Path) -> None:
    source = random.Random(1)
    for number in range(FILES):
        (directory / f"d{number % 64}").mkdir(exist_ok=True)
        (directory / f"d{number % 64}" / str(number)).write_bytes(source.randbytes(FILE_BYTES))


def measure_backup_pause(manager: ClusterNode) -> None:
    run_cli(manager, "volume", "backup", "bench_data")
    held = []
    for _ in range(ROUNDS):
        time.sleep(3)  # let the service write new data
        held.append(json.loads(run_cli(manager, "volume", "backup", "bench_data", "-o", "json"))["held_seconds"] * 1000)
    figure("held_ms_384mb", max(held), "ms", median=statistics.median(held))


def measure_unchanged(manager: ClusterNode, directory: Path, repository: Path) -> None:
    """Compare stackd's backup of an unchanged volume with plain restic. The first round of each is a warm-up."""
    (directory / "quiet").touch()
    time.sleep(0.5)
    environment = {
        **os.environ,
        "RESTIC_PASSWORD": PASSWORD,
        "RESTIC_REPOSITORY": str(repository),
        "RESTIC_CACHE_DIR": f"{repository}.cache",
    }

    def run_restic(*args: str) -> None:
        subprocess.run(["restic", "--json", *args], env=environment, cwd=directory.parent, check=True, capture_output=True)

    run_restic("init")
    ours, theirs = [], []
    for number in range(ROUNDS + 1):
        began = time.monotonic()
        run_cli(manager, "volume", "backup", "bench_data")
        between = time.monotonic()
        run_restic("backup", "_data")
        if number:
            ours.append(between - began)
            theirs.append(time.monotonic() - between)
    ratio("backup_unchanged_over_restic", statistics.median(ours), statistics.median(theirs))
    (directory / "quiet").unlink()


def measure_move(cluster: Cluster, source_node: ClusterNode) -> None:
    other = next(node for node in cluster.nodes if node is not source_node)
    run_cli(cluster[0], "volume", "move", "bench_data", "--to", other.name)
    last, first = (volume_path(source_node) / "beat").read_text(), (volume_path(other) / "started").read_text()
    figure("move_outage_s_384mb", float(first) - float(last), "s")


def main(arguments: Sequence[str]) -> None:
    argparse.ArgumentParser(prog="make bench NAME=volumes", description=__doc__).parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory, cluster_of(2) as cluster:
        cluster.form(1)
        manager = cluster[0]
        (manager.home / "bench.yaml").write_text(json.dumps(STACK))
        (manager.home / "target.env").write_text(f"RESTIC_PASSWORD={PASSWORD}\n")
        run_cli(manager, "apply", "-f", manager.home / "bench.yaml")
        run_cli(manager, "backup", "target", "add", "here", f"{directory}/ours", "--credentials", manager.home / "target.env")
        source_node = volume_node(cluster)
        fill(volume_path(source_node))
        measure_backup_pause(manager)
        measure_unchanged(manager, volume_path(source_node), Path(directory) / "alone")
        measure_move(cluster, source_node)
