"""Benchmark of rebuilding one host with 1 GB of data: `make bench NAME=rebuild`. Needs root, git and restic; takes three
minutes.

rebuild_over_restore_and_deploy   `stackd cluster init --manage-cluster`, relative to a bare `restic restore` plus a first
                                  deployment (`cluster init --git` and `sync --wait`) of the same service without data

Each is the median of three alternating rounds. The restic repository is a local directory. Hosts are network namespaces.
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

from benchmarks.suites.volumes import PASSWORD, ROUNDS, run_cli, volume_path
from benchmarks.support.figures import ratio
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of

FILES, FILE_BYTES = 1000, 10**6
SERVICE = {"image": "any", "command": ["sleep", "3600"], "volumes": ["data:/data"]}
RESTORED = {"x-stackd": {"backup": {"schedule": "@monthly"}, "volumes": {"when_missing": "restore"}}}


def prepare(home: Path) -> None:
    """Leave the repository, the recovery key and the backup of a cluster in `home`."""
    repository, data = Repository(home / "ops"), random.Random(1)
    for folder, service in {"plain": SERVICE, "stacks": SERVICE | RESTORED}.items():
        stack = {"x-stackd": {"executor": "process"}, "services": {"one": service}, "volumes": {"data": {}}}
        repository.commit({f"{folder}/bench.yaml": json.dumps(stack)})
    (home / "credentials").write_text(f"RESTIC_PASSWORD={PASSWORD}\n")
    with cluster_of(1) as cluster:
        cluster.form(1)
        node = cluster[0]
        run_cli(node, "backup", "target", "add", "nas", home / "nas", "--credentials", home / "credentials")
        run_cli(node, "source", "add", "ops", "--git", repository.path, "--path", "stacks", "--allow", "host")
        run_cli(node, "sync", "--wait")
        for number in range(FILES):
            (volume_path(node) / str(number)).write_bytes(data.randbytes(FILE_BYTES))
        run_cli(node, "volume", "backup", "bench_data")
        run_cli(node, "secret", "keygen", "--recovery", home / "key")
        run_cli(node, "cluster", "export", repository.path / "cluster")
    repository.commit({})


def time_restore(home: Path) -> float:
    with tempfile.TemporaryDirectory() as scratch:
        command = [
            "restic",
            "-q",
            "-r",
            str(home / "nas"),
            "--cache-dir",
            f"{scratch}/cache",
            "restore",
            "latest",
            "-t",
            scratch,
        ]
        began = time.monotonic()
        subprocess.run(command, env=os.environ | {"RESTIC_PASSWORD": PASSWORD}, check=True)
        return time.monotonic() - began


def time_init(home: Path, *, rebuilds: bool) -> float:
    with cluster_of(1) as cluster:
        node, began = cluster[0], time.monotonic()
        init = ("cluster", "init", "--advertise-addr", node.address, "--git", home / "ops")
        if rebuilds:
            run_cli(node, *init, "--path", "cluster", "--manage-cluster", "--age-key", home / "key")
        else:
            run_cli(node, *init, "--path", "plain", "--allow", "host")
            run_cli(node, "sync", "--wait")
        seconds = time.monotonic() - began
        assert node.status().converged
        assert sum(file.stat().st_size for file in volume_path(node).iterdir()) == rebuilds * FILES * FILE_BYTES
        return seconds


def main(arguments: Sequence[str]) -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as folder:
        prepare(home := Path(folder))
        rounds = [(time_restore(home), time_init(home, rebuilds=False), time_init(home, rebuilds=True)) for _ in range(ROUNDS)]
    restore, deploy, rebuild = map(statistics.median, zip(*rounds, strict=True))
    ratio("rebuild_over_restore_and_deploy", rebuild, restore + deploy, restore=restore, deploy=deploy)
