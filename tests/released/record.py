"""Keep what a release offers, for ever: `make release-record COMMIT=...`, once, when it is released. Needs root.

It goes into a folder of the commit's name:

    offer.txt          every fact that programs, scripts and other versions rely on (offer.py)
    samples.json       bytes of every record that is stored or sent (samples.py)
    python_names.txt   the public names of `stackd.api` and `stackd.spec` (python_names.py)
    data.tar.gz        the data directory of a manager that has lived a little (life.py), ann.json and shop.backup
    pages.json         what that manager showed with `-o json`
    requirements.txt   the packages that it ran with
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tarfile
from pathlib import Path

from tests.released.life import live, pages
from tests.released.releases import RECORDED, Release
from tests.support.hosts.cluster import ClusterNode, cluster_of

KEPT = ("data", "ann.json", "shop.backup")

SMALL_LOG = """
import stackd.raft.settings as settings
settings.DEFAULT_SETTINGS = settings.Settings(segment_bytes=8192, snapshot_entries=100)
from stackd.cli.main import main
main()
"""
"""The release's daemon, except that it begins a segment after 8 KiB and takes a snapshot after 100 entries: whoever clones the
repository has these files."""


def record(commit: str, parent: Path) -> Path:
    """Record the release in a folder below `parent`, and return that folder."""
    release, folder = Release(commit), parent / commit
    folder.mkdir(exist_ok=True)
    (folder / "requirements.txt").write_text(release.packages())
    for script, file in (("offer", "offer.txt"), ("samples", "samples.json"), ("python_names", "python_names.txt")):
        (folder / file).write_bytes(
            subprocess.run(release.script(f"tests.released.{script}"), stdout=subprocess.PIPE, check=True).stdout
        )
    with cluster_of(1, started=False) as cluster:
        node = cluster[0]
        node.program = (str(release.python), "-c", SMALL_LOG)
        node.start_soon()
        node.wait_started()
        node.program = release.program
        live(node)
        (folder / "pages.json").write_text(json.dumps(pages(node), indent=1) + "\n")
        assert node.stop() == 0
        _keep(node, folder / "data.tar.gz")
    return folder


def _keep(node: ClusterNode, archive: Path) -> None:
    with tarfile.open(archive, "w:gz") as tar:
        for name in KEPT:
            tar.add(node.home / name, name, filter=lambda entry: None if entry.name.endswith((".sock", "/lock")) else entry)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Keep what a release offers.")
    parser.add_argument("commit", help="as it is to be called: seven letters")
    parser.add_argument("--out", type=Path, default=RECORDED, help="write the release's folder below this directory")
    options = parser.parse_args()
    print(record(options.commit, options.out))
