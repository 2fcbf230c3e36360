"""Approvals, waits, holds and builds survive changes of leader between versions, and the upgrade deploys and builds nothing."""

import io
import json
import time

import pytest

from stackd.api.control.builds import BUILD_ORDERS, FAIL_BUILD, PUSH_BUILD, BuildsRequest, FailBuildRequest, PushBuildRequest
from stackd.api.control.service import HISTORY, STATUS, SYNC, HistoryRequest, SyncRequest
from stackd.api.rpc.method import Empty
from stackd.base.levels import FEATURE_LEVEL
from stackd.cli.apply.uploads import upload_image_archive
from tests.released.life import run
from tests.released.mixed_cluster import MixedCluster
from tests.support.builders.gated_source import window_setting
from tests.support.builders.planned_source import app
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD
from tests.support.images.archives import docker_archive, entry, layer

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "git"), pytest.mark.timeout(600)]

LINE = 'defaults: "1.3"\n'
"""It has no effect, but many repositories have it, and it is part of what was approved."""

GATED = ("early", "late", "unapproved")
"""Stacks that are approved under the old leader, under the new one, and never."""


def a_stack(version):
    return app(f"none:{version}", "command: [sleep, '999'], pull_policy: never, deploy: {replicas: 0}")


def settings(window):
    return LINE + "stacks:\n" + "".join(f"  {stack}: {{approval: manual, {window}}}\n" for stack in GATED)


class WaitingCluster(MixedCluster):
    @property
    def node(self):
        return self.cluster[0]

    def call(self, method, request):
        with self.node.client() as client:
            return client.call(method, request)

    def add_source(self, name, files, *options):
        repository = Repository(self.node.home / name)
        repository.commit(files)
        run(self.node, "source", "add", name, "--git", repository.path, "--interval", "1h", *options)
        return repository

    def push(self, repository, files):
        repository.commit(files)
        self.poll()

    def poll(self):
        self.cluster.eventually(lambda: self.call(SYNC, SyncRequest(only_news=True)) or True, "the sources are polled")

    def approve_and_move_on(self, repository, stack):
        """Approve a stack's second version, and push again, so that the approval is no longer for the newest commit."""
        self.push(repository, {f"{stack}.yaml": a_stack(2), "unapproved.yaml": a_stack(1)})
        self.node.cli("approve", "ops", "--yes")
        self.poll()
        self.push(repository, {"unapproved.yaml": a_stack(2)})

    def add_builds(self):
        """Leave one build with an image, one failed and one wanted."""
        files = {".stackd.yaml": "build: true"}
        for stack in ("built", "failed", "wanted"):
            files[f"{stack}/stack.yaml"] = json.dumps({"services": {"web": {"build": ".", "deploy": {"replicas": 0}}}})
            files[f"{stack}/Dockerfile"] = "FROM scratch"
        self.add_source("code", files)
        orders = {order.stack: order for order in self.call(BUILD_ORDERS, BuildsRequest(source="code")).items}
        with self.node.client() as client:
            content = upload_image_archive(client, io.BytesIO(docker_archive(layer(entry("file")), name="")), print)
        self.call(PUSH_BUILD, PushBuildRequest(build=orders["built"].build, content=content))
        self.call(FAIL_BUILD, FailBuildRequest(build=orders["failed"].build, attempt=orders["failed"].attempt, error="no"))

    def state(self):
        self.poll()
        sources = self.call(STATUS, Empty()).sources
        waits = [wait for source in sources for wait in source.waits]
        return {
            "waits": {wait.stack: wait.build_state or wait.reason for wait in waits},
            "since": {wait.stack: wait.since for wait in waits},
            "holds": [stack for source in sources for stack in source.held_stacks],
            "history": [(item.id, item.commit) for item in self.call(HISTORY, HistoryRequest()).items],
            "images": {name: service.image for name, service in self.node.services().items()},
        }


def test_what_waits_survives_leaders_of_both_versions_and_the_upgrade(release):
    with cluster_of(3, started=False) as cluster:
        mixed = WaitingCluster(cluster, release)
        mixed.start()
        ops = mixed.add_source("ops", {f"{stack}.yaml": a_stack(1) for stack in (*GATED, "held")} | {".stackd.yaml": LINE})
        mixed.push(ops, {"held.yaml": a_stack(2), ".stackd.yaml": settings(window_setting(time.time_ns()))})
        run(mixed.node, "rollback", "held", "--yes")
        mixed.approve_and_move_on(ops, "early")
        mixed.add_source("whole", {"whole.yaml": a_stack(1)}, "--approval", "manual")
        mixed.add_builds()
        waits = {"": "approval", "early": "window", "unapproved": "approval", "failed": "failed", "wanted": "wanted"}
        stored = mixed.state()
        assert (stored["waits"], stored["holds"]) == (waits, ["held"])

        mixed.lead_with(STACKD, cluster[1], cluster[2])
        assert mixed.state() == stored
        mixed.approve_and_move_on(ops, "late")
        stored = mixed.state()
        assert stored["waits"] == waits | {"late": "window"}

        mixed.lead_with(release.program, cluster[1])
        assert mixed.state() == stored

        mixed.lead_with(STACKD, cluster[0], cluster[1])
        cluster.eventually(lambda: mixed.level() == FEATURE_LEVEL, "the feature level has been raised")
        assert mixed.state() == stored

        mixed.push(ops, {".stackd.yaml": settings("")})
        assert mixed.state()["images"] == stored["images"] | {"early_web": "none:2", "late_web": "none:2"}
