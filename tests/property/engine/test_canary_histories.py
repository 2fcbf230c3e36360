"""Random commands, verdicts and faults during canaries. `ToyCluster` checks the invariants after each log entry."""

from __future__ import annotations

from itertools import batched
from random import Random

import pytest

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import JudgeCanary, PauseService, Rejected, RollbackService, ScaleService
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.engine.state.values.canary import CanaryVerdict
from stackd.spec.stack import FailureAction, Placement, ServiceMode, UpdateConfig, UpdateOrder
from stackd.spec.stack.canary import CanarySettings
from tests.support.builders.engine import BAD, FLAPPING, TEST_USER, ToyCluster, a_spec, settings

pytestmark = pytest.mark.slow

BY_USER = {"name": "shop_web", "principal": TEST_USER}


def play(seed):
    rng, cluster = Random(seed), ToyCluster(3)
    mode = rng.choice((ServiceMode.REPLICATED, ServiceMode.REPLICATED, ServiceMode.GLOBAL))

    def deploy(image=""):
        update = UpdateConfig(
            monitor_ns=rng.choice((1, SECOND)),
            parallelism=rng.randint(0, 2),
            order=rng.choice(list(UpdateOrder)),
            failure_action=rng.choice(list(FailureAction)),
        )
        canary = CanarySettings(tasks=rng.randint(1, 2), time_ns=SECOND, waits=rng.random() < 0.3)
        wanted = settings(rng.randint(1, 3), mode=mode, update=update, canary=canary, drain_start_first=rng.random() < 0.5)
        placement = Placement(constraints=("node.hostname != host1",) * (rng.random() < 0.15))
        cluster.run(a_spec(image or rng.choice(("v1", "v2", "v3", "v4", BAD, FLAPPING)), placement=placement), wanted)

    def submit(command):
        reply = cluster.submit(command)
        assert not isinstance(reply, Rejected) or reply.code != "engine.fault", reply

    def judge():
        if rollout := cluster.view.rollouts.get(cluster.service().id):
            verdict = rng.choice(list(CanaryVerdict))
            submit(
                JudgeCanary(service_id=rollout.service_id, generation=rollout.generation, verdict=verdict, result="its canary")
            )

    def crash_task():
        if tasks := cluster.running():
            cluster.report(rng.choice(tasks), TaskState.FAILED, error="exit 1")

    actions = (
        *(deploy, judge) * 3,
        crash_task,
        cluster.new_leader,
        lambda: submit(PauseService(**BY_USER, resume=rng.random() < 0.7)),
        lambda: submit(RollbackService(**BY_USER, override=True)),
        lambda: submit(ScaleService(**BY_USER, replicas=rng.randint(0, 4), override=True)),
        lambda: rng.choice((cluster.crash, cluster.recover))(rng.randint(1, 2)),
        lambda: cluster.drain(rng.randint(1, 2), rng.choice((Availability.DRAIN, Availability.ACTIVE))),
    )
    deploy("v1")
    cluster.settle()
    for _ in range(30):
        rng.choice(actions)()
        cluster.rounds(rng.choice((0, 1, 3, 6)), SECOND // 2)
        assert not cluster.service().frozen
    for number in (1, 2):
        cluster.recover(number)
        cluster.drain(number, Availability.ACTIVE)
    cluster.run(a_spec("last"), settings(2, mode=mode))
    cluster.settle()
    assert set(cluster.images()) == {"last"}


LONG_SEEDS = [pytest.param(seeds, marks=pytest.mark.long) for seeds in batched(range(4, 300), 37, strict=True)]


@pytest.mark.parametrize("seeds", [range(4), (29, 117, 136, 149), *LONG_SEEDS])
def test_random_commands_during_canaries_keep_the_invariants_and_converge(seeds):
    for seed in seeds:
        play(seed)
