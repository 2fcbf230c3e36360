"""`stackd start` lets an untried release open the volumes of only one batch of replicas (design/services)."""

import pytest
from msgspec.structs import replace

from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.spec.stack import Mount, MountType
from tests.unit.engine.update.update_rule_support import Site

pytestmark = pytest.mark.slow

VOLUME = {"mounts": (Mount(type=MountType.VOLUME, source="data", target="/data"),)}


def play(steps, nodes=3, **update):
    """Play the steps on three replicas. With three nodes, each has its own copy of the volume."""
    site = Site(container=VOLUME, nodes=nodes, per_node_mounts=("/data",), **update)
    for step in steps.split():
        if step in ("stop", "start"):
            site.set_stopped(step == "stop")
        elif step == "scale":
            site.wanted = replace(site.wanted, replicas=4)
        elif step.isdigit():
            site.wait(int(step))
        else:
            site.release(step)
    return site


def on_v1(site):
    return site.images().count("v1")


@pytest.mark.parametrize(("parallelism", "spared"), [(1, 2), (2, 1), (0, 0)])
@pytest.mark.parametrize(
    "steps",
    [
        "stop 2 crash-2 start",
        "stop crash-2 start",
        "crash-2 15 stop 2 start",
        "crash-2 15 stop 2 crash-3 start",
        "stop 2 crash-4 start 3 stop 2 start",
        "stop 2 hung start 5 crash-2",
    ],
)
def test_failed_release_keeps_only_the_first_batch(steps, parallelism, spared):
    site = play(f"{steps} 20", parallelism=parallelism)
    assert (on_v1(site), site.progress) == (spared, RolloutState.PAUSED)


def test_a_replica_that_shares_the_opened_copy_does_not_return():
    site = play("stop 2 crash-2 start 20", nodes=2)
    first, second, third = sorted(site.live(), key=lambda task: task.slot)
    assert third.node_id in ("", first.node_id)
    assert [site.view.specs[task.spec].spec.container.image for task in (first, second, third)] == ["crash-2", "v1", "crash-2"]


def test_change_of_settings_does_not_end_the_trial():
    site = play("stop 2 crash-4 start 1 scale crash-4 20")
    assert on_v1(site) == 3
    first, *others = sorted(site.live(), key=lambda task: task.slot)
    assert first.node_id not in {task.node_id for task in others}, "the new replica stays off the copy that is opened"


def test_good_release_reaches_the_other_replicas_after_its_proof():
    site = play("stop 2 v2 start 5")
    assert (site.images(), len(site.live())) == (["v2"], 1)
    site.settle()
    assert (site.images(), site.service().data_at_stop) == (["v2"] * 3, None)


def test_version_that_has_worked_starts_everywhere_at_once():
    assert len(play("stop 2 start").live()) == 3


def test_replica_without_a_node_does_not_hold_up_the_others():
    site = play("stop 2 v2")
    lost = next(task.node_id for task in site.first if task.slot == 1)
    site.crash(int(lost[-1]))
    site.set_stopped(False)
    site.wait(20)
    assert site.images() == ["v2"] * sum(task.node_id != lost for task in site.first)


class Quorum(Site):
    """A cluster in which a task is ready only once a second one has started."""

    def _operate(self, task):
        report = super()._operate(task)
        alone = sum(self.state(one) >= TaskState.STARTING for one in self.live()) < 2
        return replace(report, state=TaskState.STARTING) if alone and report and report.state is TaskState.RUNNING else report


def test_members_join_a_first_batch_that_needs_a_quorum_with_their_working_version():
    site = Quorum(container={"mounts": (replace(VOLUME["mounts"][0], source="data{{.Task.Slot}}"),)})
    site.set_stopped(True)
    site.release("v2")
    site.set_stopped(False)
    site.until(lambda: sorted(site.images()) == ["v1", "v1", "v2"])
    site.settle()
    assert site.images() == ["v2"] * 3
