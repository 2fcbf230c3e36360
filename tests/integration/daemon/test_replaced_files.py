"""A daemon keeps all its features while an upgrade replaces its files, until it is restarted."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import stackd
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.control.sources import PUT_SOURCE, PutSourceRequest
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of

pytestmark = pytest.mark.needs("root", "net", "git")

PACKAGE = Path(stackd.__file__).parent
STACK = "services: {web: {image: 'none:%d', labels: {caddy: shop.test}, deploy: {replicas: 0}}}"


def test_daemon_first_uses_features_after_its_files_were_removed(tmp_path: Path) -> None:
    installed = shutil.copytree(PACKAGE, tmp_path / "packages" / "stackd")
    for schema in (PACKAGE.parent / "schemas").glob("*.json"):
        shutil.copy(schema, installed / "spec")
    repository = Repository(tmp_path / "ops")
    first = repository.commit({"shop.yaml": STACK % 1, ".stackd.yaml": "exclude: [drafts]"})
    with cluster_of(1, started=False) as cluster:
        node = cluster[0]
        node.environment["PYTHONPATH"] = str(installed.parent)
        node.start()
        shutil.rmtree(installed)

        node.init()  # loads all of the manager
        with node.client() as client:
            client.call(PUT_SOURCE, PutSourceRequest(name="main", new=True, git=str(repository.path)))
            client.call(SYNC, SyncRequest(source="main"))
            repository.commit({"shop.yaml": STACK % 2})
            client.call(SYNC, SyncRequest(source="main"))
            assert node.services()["shop_web"].image == "none:2"
            client.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=first))
            assert node.services()["shop_web"].image == "none:1"
        assert "Traceback" not in node.log.read_text()
