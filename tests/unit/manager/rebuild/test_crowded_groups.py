"""A rebuild isn't done while one host has all members of a group, and another could have some."""

import re
from random import Random

import pytest
from msgspec.structs import replace

from stackd.cli.render.rebuild import is_done
from stackd.engine.admit.inputs import MoveVolumes
from stackd.engine.state.draft import Draft
from stackd.engine.state.model.cluster_file import DeclaredNode
from stackd.engine.state.values import SYSTEM
from stackd.manager.rebuild.progress import rebuild_progress
from tests.unit.engine.ordering.members_support import Database
from tests.unit.engine.volumes.task_data_support import on_host


def progress_of(db, declared=3):
    view = Draft(db.view, db.view.now, Random(0))
    nodes = tuple(DeclaredNode(name=f"host{number}", node_id=f"node{number}") for number in range(1, declared + 1))
    view.put(replace(view.cluster, declaration=replace(view.cluster.declaration, nodes=nodes)))
    return rebuild_progress(view, ())


def started_on_first_host(form):
    db = Database(form, nodes=1)
    db.join(2)
    db.join(3)
    db.settle()
    return db


@pytest.mark.parametrize("form", ["slots", "numbered"])
def test_the_listed_moves_give_each_member_a_host(form):
    db = started_on_first_host(form)
    progress = progress_of(db)
    assert not is_done(progress)
    assert not progress.has_failed
    for step in progress.steps:
        name, host = re.search(r"`stackd volume move (\S+) --to host(\d)`", step.hint).groups()
        db.submit(MoveVolumes(names=(name,), node="node1", to=f"node{host}", principal=SYSTEM))
        db.settle()
    assert len({task.node_id for task in db.serving()}) == 3
    assert is_done(progress_of(db))


def test_members_may_share_the_only_declared_host():
    assert is_done(progress_of(started_on_first_host("slots"), declared=1))


def test_members_may_share_the_host_that_their_file_names():
    db = started_on_first_host("slots")
    db.deploy(*((name, replace(spec, placement=on_host(1)), wanted) for name, spec, wanted in db.definitions("v1")))
    db.settle()
    assert is_done(progress_of(db))
