"""Only one task on a node has an overlay address at a time."""

from stackd.agent.executor.network.address_holders import AddressHolders
from stackd.agent.executor.task_dir import TaskRecord
from stackd.engine.state.values import Attachment


def a_record(started, network="front"):
    attachments = (Attachment(network=network, v4="10.0.0.2/24"),)
    return TaskRecord(name="db", stack="shop", service="shop_db", attachments=attachments, init=f"7 {started} boot")


def test_successor_gets_the_address_only_after_the_holder_has_ended():
    old, new = a_record(1), a_record(2)
    alive = {old, new}
    holders = AddressHolders(alive.__contains__)
    assert [holders.take("old", old), holders.take("new", new), holders.take("new", new)] == [True, False, False]
    assert holders.take("other", a_record(3, network="back"))
    alive.remove(old)
    assert holders.take("new", holders.waiting_record("new"))
    holders.forget("old")
    assert not holders.take("third", a_record(4))


def test_restarted_daemon_leaves_the_address_with_the_task_that_serves_or_else_the_older_one():
    def holder(*tasks):
        return [task_id for task_id, _, _ in AddressHolders(bool).restore(tasks)]

    assert holder(("new", a_record(10), False), ("old", a_record(9), False)) == ["old"]
    assert holder(("cancelled", a_record(9), False), ("new", a_record(10), True)) == ["new"]
