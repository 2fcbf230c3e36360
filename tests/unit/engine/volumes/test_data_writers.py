"""The record of who has opened data follows tasks, restores and deletions, and stays small."""

import pytest
from msgspec.structs import replace

from stackd.base.records import encode
from stackd.engine.admit.inputs import RecordRestore, RemoveStack, ReportVolumes
from stackd.engine.slots.volumes import data_writers
from stackd.engine.slots.volumes.data_guard import later_writes
from stackd.engine.slots.volumes.data_writers import WRITERS_KEPT, program_of
from stackd.engine.state.status import VolumeBackup
from stackd.spec.stack import FileRef
from tests.support.builders.engine import TEST_USER, a_spec
from tests.unit.engine.volumes.data_writers_support import a_site, first_spec


def blocks_first_version(site):
    return bool(later_writes(site.view, site.service(), first_spec(site)))


def test_a_task_is_on_record_before_its_node_reports_and_stays_so_if_the_node_is_lost():
    site = a_site()
    site.release("v2")
    site.until(lambda: blocks_first_version(site))
    (task,) = site.live()
    assert not site.view.status_of(task.id).started_at
    site.crash(int(task.node_id[-1]))
    site.release("v3")
    site.wait(60)
    assert blocks_first_version(site)


def test_a_restore_gives_the_copy_the_writers_of_its_snapshot():
    def is_blocked_after_restore(of_later_data):
        site = a_site()
        before = site.now
        site.wait(5)
        site.release("crash-2")
        site.wait(10)
        (node,) = (copy.node_id for copy in site.view.copies_of("data"))
        site.set_stopped(True)
        site.wait(5)
        backup = VolumeBackup(target="main", at=site.now if of_later_data else before, snapshot="1234")
        site.submit(RecordRestore(name="data", node=node, backup=backup, principal=TEST_USER))
        return blocks_first_version(site)

    assert is_blocked_after_restore(of_later_data=True)
    assert not is_blocked_after_restore(of_later_data=False)


def test_the_record_is_bounded_and_still_refuses(monkeypatch):
    monkeypatch.setattr(data_writers, "COPIES_LISTED", 2)
    site = a_site("data-{{.Task.Slot}}", replicas=4, parallelism=0)
    sizes = []
    for version in range(2, 2 * WRITERS_KEPT):
        site.release(f"v{version}")
        site.settle()
        sizes.append(len(encode(site.view.data_writers["shop_web"])))
    assert sizes[-1] < 1.1 * sizes[WRITERS_KEPT]
    assert {write.copy.name for write in later_writes(site.view, site.service(), first_spec(site))} == {
        f"data-{slot}" for slot in range(1, 5)
    }


@pytest.mark.parametrize(("limit", "is_kept"), [(1, True), (0, False)])
def test_the_record_outlives_its_stack_up_to_a_limit(monkeypatch, limit, is_kept):
    monkeypatch.setattr(data_writers, "REMOVED_SERVICES_KEPT", limit)
    site = a_site()
    site.submit(RemoveStack(name="shop", principal=TEST_USER))
    site.wait(5)
    assert not site.view.services
    assert bool(site.view.writers_of_data("data")) is is_kept


def test_the_entries_of_a_volume_go_when_its_node_has_deleted_it():
    site = a_site()
    site.submit(RemoveStack(name="shop", principal=TEST_USER))
    site.wait(5)
    (copy,) = site.view.copies_of("data")
    site.put(replace(copy, holders=(), removing=True))
    assert site.view.writers_of_data("data")
    site.submit(ReportVolumes(node_id=copy.node_id, removed=("data",)))
    assert not site.view.writers_of_data("data")


@pytest.mark.parametrize(("own_node", "is_blocked"), [("present", False), ("former", True)])
def test_another_services_copy_may_be_the_own_one_if_the_host_has_joined_again(own_node, is_blocked):
    site = a_site()
    record = site.view.data_writers["shop_web"]
    (writer,) = record.writers
    (copy,) = writer.copies
    other_node = next(node for node in site.view.nodes if node != copy.node_id)
    taken_over = replace(writer, submitted=writer.submitted + 1, copies=(replace(copy, node_id=other_node),))
    site.put(replace(record, service="blog_db", stack="blog", writers=(taken_over,)))
    if own_node == "former":
        copy = replace(copy, node_id="former")
    site.put(replace(record, writers=(replace(writer, replaced=taken_over.submitted, copies=(copy,)),)))
    assert blocks_first_version(site) is is_blocked


def test_a_program_is_its_code_and_configuration():
    def with_secret(digest):
        spec = a_spec("v1")
        secrets = (FileRef(source="key", target="key", digest=digest),)
        return program_of(replace(spec, container=replace(spec.container, secrets=secrets)))

    assert program_of(a_spec("v1")).is_same(program_of(replace(a_spec("v1"), force=3)))
    assert not program_of(a_spec("v1")).is_same(program_of(a_spec("v2")))
    assert with_secret("aa").is_same(with_secret("")), "a definition leaves an external secret open"
    assert not with_secret("aa").is_same(with_secret("bb"))
