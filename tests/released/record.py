"""Record a release for the compatibility tests: run `make release-record COMMIT=...` once per release. Needs root.

The files go into a directory named after the commit:

    offer.txt          the facts that programs, scripts and other versions rely on (offer.py)
    samples.json       an encoded sample of every stored or transmitted record (samples.py)
    feature_level.txt  the highest feature level that the release can read
    data.tar.gz        a manager's data directory after a scripted session (life.py), ann.json and shop.backup
    pages.json         the `-o json` output of commands on that manager
    requirements.txt   the versions of the release's dependencies

Then delete the `offer.txt` of the release before it, and its `requirements.txt` unless a test still runs that release.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tarfile
from pathlib import Path

from tests.released.life import command_outputs, run_session
from tests.released.releases import RECORDED, Release
from tests.support.hosts.cluster import ClusterNode, cluster_of

ARCHIVED_FILES = ("data", "ann.json", "shop.backup")

SMALL_LOG = """
import stackd.raft.settings as settings
settings.DEFAULT_SETTINGS = settings.Settings(segment_bytes=8192, snapshot_entries=100)
from stackd.cli.main import main
main()
"""
"""Script that runs the release's daemon with 8 KiB log segments and a snapshot every 100 entries, to keep the committed files
small.
"""


def record(commit: str, parent: Path) -> Path:
    """Record the release in a folder below `parent`, and return that folder."""
    release, folder = Release(commit), parent / commit
    folder.mkdir(exist_ok=True)
    (folder / "requirements.txt").write_text(release.packages())
    (folder / "feature_level.txt").write_text(f"{release.feature_level}\n")
    for script, file in (("offer", "offer.txt"), ("samples", "samples.json")):
        (folder / file).write_bytes(
            subprocess.run(release.script(f"tests.released.{script}"), stdout=subprocess.PIPE, check=True).stdout
        )
    with cluster_of(1, started=False) as cluster:
        node = cluster[0]
        node.program = (str(release.python), "-I", "-c", SMALL_LOG)  # without -I, it would import the checkout
        node.start_soon()
        node.wait_started()
        node.program = release.program
        run_session(node)
        (folder / "pages.json").write_text(json.dumps(command_outputs(node, release.feature_level), indent=1) + "\n")
        assert node.stop() == 0
        _archive(node, folder / "data.tar.gz")
    return folder


def _archive(node: ClusterNode, archive: Path) -> None:
    with tarfile.open(archive, "w:gz") as tar:
        for name in ARCHIVED_FILES:
            tar.add(node.home / name, name, filter=lambda entry: None if entry.name.endswith((".sock", "/lock")) else entry)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Record a release's interfaces and data for the compatibility tests.")
    parser.add_argument("commit", help="commit ID in seven characters, which also names the directory")
    parser.add_argument("--out", type=Path, default=RECORDED, help="write the release's folder below this directory")
    options = parser.parse_args()
    print(record(options.commit, options.out))
