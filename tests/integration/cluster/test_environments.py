"""One repository goes through staging, production and a preview on three managers, with the commands that users type."""

from __future__ import annotations

import pytest

from tests.support.builders.sources import Repository
from tests.support.builders.stack_files import workers
from tests.support.hosts.cluster import Cluster, cluster_of
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("root", "net", "git"), pytest.mark.timeout(400)]

_DATA = "    volumes: ['data:/data']\nvolumes: {data: {}}\n"
FILES = {
    ".stackd.yaml": "promote: commit\nenvironments: {staging: {}, production: {}, preview: {}}\n",
    "shop/stack.yaml": workers("${RELEASE}", name="shop", replicas=1, update="monitor: '${MONITOR:-200ms}'", extra=_DATA),
    "shop/stack.staging.yaml": "services: {job: {environment: {LOG: debug}}}\n",
    "shop/stack.preview.yaml": "services: {job: {x-stackd: {route: 'pr-7.shop.test:80'}}}\n",
    "shop/.env": "RELEASE=1\n",
}


def run(cluster: Cluster, *arguments: object, code: int = 0) -> str:
    done = cluster.leader().cli(*map(str, arguments))
    assert done.code == code, done.out + done.err
    return done.out + done.err


def production(cluster: Cluster):
    return next(one for one in cluster.leader().status().sources if one.name == "production")


def volumes_on_disk(cluster: Cluster) -> list[str]:
    return sorted(path.name for node in cluster.nodes for path in node.data.glob("process/volumes/shop*"))


def test_only_tested_commits_reach_production_and_a_preview_expires_across_a_leader_change() -> None:
    with cluster_of(3) as cluster:
        cluster.form(3)
        for node in cluster.nodes:
            node.load_image(busybox_image(name="python:3-alpine"))
        repository = Repository(cluster[0].home / "infra")
        first, git = repository.commit(FILES), ("--git", repository.path, "--interval", "1h")
        run(cluster, "source", "add", "staging", *git, "--environment", "staging", "--suffix", "-staging")
        after = ("--after", "staging", "--after-time", "1h")
        assert 'did you mean "production"?' in run(
            cluster, "source", "add", "production", *git, "--environment", "prodution", *after, code=1
        )
        run(cluster, "source", "update", "production", "--environment", "production")
        run(cluster, "approve", "production", "--now")
        assert production(cluster).label == first
        assert "debug" not in run(cluster, "diff", "staging", "production")
        assert run(cluster, "diff", "staging", "production", "--show-values").endswith(
            "1 change\n ~ shop_job  environment.LOG: debug -> (unset)\n"
        )

        repository.commit({"shop/.env": "RELEASE=bad\nMONITOR=5m\n"})
        run(cluster, "sync", "staging", "--wait", code=5)
        assert "has failed on staging" in run(cluster, "approve", "production", "--now", code=3)

        fixed = repository.commit({"shop/.env": "RELEASE=2\n"})
        run(cluster, "sync", "staging", "--wait")
        cluster.eventually(lambda: production(cluster).promotion.state == "healthy", "the fix is healthy on staging")
        assert f"production: waits for staging ({fixed[:8]}, " in run(cluster, "status")

        preview = ("apply", "-f", repository.path / "shop", "--environment", "preview")
        assert "is not a preview" in run(cluster, *preview, "-p", "shop", "--preview", "3d", code=3)
        assert "shop-pr-7: https://pr-7.shop.test (removed on " in run(cluster, *preview, "-p", "shop-pr-7", "--preview", "3d")
        assert any(name.startswith("shop-pr-7_data") for name in volumes_on_disk(cluster))
        run(cluster, *preview, "-p", "shop-pr-7", "--preview", "3s", "--detach")

        leader = cluster.leader()
        leader.kill()
        cluster.leader([node for node in cluster.nodes if node is not leader])
        leader.start()
        cluster.until_ready(3)
        assert production(cluster).label == first
        run(cluster, "source", "update", "production", "--after-time", "2s", "--detach")
        cluster.eventually(lambda: (one := production(cluster)).label == fixed and one.state == "converged", "it is promoted")
        history = cluster.leader().cli("history", "--source", "production", "-o", "json").json()["items"]
        assert [one["commit"] for one in history if one["id"]] == [fixed, first]

        cluster.eventually(lambda: set(volumes_on_disk(cluster)) == {"shop-staging_data", "shop_data"}, "the preview is gone")
        assert [one.name for one in cluster.leader().status().stacks] == ["shop", "shop-staging"]
