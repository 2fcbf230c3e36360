"""Tests which relative mounts travel with a stack that is deployed from local files."""

from __future__ import annotations

import os

import pytest

from stackd.api.control.sources import SOURCES, SourcesView
from stackd.api.node import LOCAL_NODE, LocalNodeView
from stackd.spec.files import MAX_MOUNT_BYTES
from tests.support.builders.sources import write


@pytest.fixture
def plan(stackd, tmp_path):
    stackd.control.handlers[LOCAL_NODE] = lambda _: LocalNodeView(node_id="here", cluster="c", state="manager")
    stackd.control.handlers[SOURCES] = lambda _: SourcesView(items=())
    project = tmp_path / "shop"
    write(project, {"conf/a.ini": "x", "big/film": "", "run/pid": "1", "../outside/a": "x"})
    os.truncate(project / "big/film", MAX_MOUNT_BYTES + 1)
    os.mkfifo(project / "run/pipe")

    def run(*volumes, dialect="compose"):
        write(project, {"compose.yaml": f"services: {{web: {{image: web, volumes: {list(volumes)}}}}}"})
        out = stackd("plan", "-f", str(project / "compose.yaml"), "--dialect", dialect).out
        (service,) = stackd.control.requests[-1].stacks[0].services
        return out, [one.source for one in service.task.container.mounts if one.content], service.settings.project_node

    return run


def test_read_only_mount_is_uploaded_only_in_the_compose_dialect(plan):
    out, uploaded, node = plan("./conf:/conf:ro")
    assert ("upload: conf of shop" in out, uploaded, node) == (True, ["./conf"], "")
    assert plan("./conf:/conf:ro", dialect="swarm")[1:] == ([], "")


def test_files_that_a_service_writes_stay_on_this_node(plan):
    assert plan("./conf:/conf", "./conf/a.ini:/a.ini:ro")[1:] == ([], "here")


@pytest.mark.parametrize(
    ("source", "reason"),
    [("./big", "more than 256"), ("./run", "socket"), ("../outside", "outside the project"), ("./missing", "No such file")],
)
def test_mount_that_cannot_travel_stays_a_bind_mount_with_a_warning(plan, source, reason):
    out, uploaded, node = plan(f"{source}:/mnt:ro")
    assert (reason in out, uploaded, node) == (True, [], "here")
