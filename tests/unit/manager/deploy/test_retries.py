"""`apply` and `sync` retry the tasks that never started, in the stacks that the caller names and may change."""

import pytest
from msgspec.structs import replace

from stackd.api.control.commits import SYNC_STACKS, SyncStacksRequest
from stackd.api.control.service import APPLY, SYNC, ApplyRequest, SyncRequest
from stackd.api.rpc.method import Caller
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutSource, PutUser, RaiseLevel, ReportTasks
from stackd.engine.state.model import Source
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, SourceKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.spec import as_yaml, load

LIMIT = StackLimit(stacks=("demo", "shop"))
CI = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER, limit=LIMIT)


def a_stack(name):
    web = {"image": "web:1", "deploy": {"restart_policy": {"condition": "none"}}}
    return load(as_yaml({"services": {"web": web}}), name=name).spec


def applying(name):
    return ApplyRequest(stacks=(a_stack(name),), files=(f"{name}.yaml",))


async def deploy_rejected_stacks(live):
    await live.submit(RaiseLevel(level=FEATURE_LEVEL))
    await live.submit(PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=LIMIT))
    for source, stacks in {"main": ("shop", "blog"), "other": ("mail",)}.items():
        await live.submit(
            PutSource(source=Source(name=source, kind=SourceKind.DIRECTORY, location=f"/{source}"), principal=SYSTEM)
        )
        await live.deploy_from_source(*map(a_stack, stacks), source=source)
    await live.apply(a_stack("demo"), a_stack("wiki"))
    rejections = (replace(one, state=TaskState.REJECTED, error="no such image") for one in live.view.statuses.values())
    await live.submit(ReportTasks(node_id=NODE, statuses=tuple(rejections)))
    await live.until(lambda: not retried_stacks(live))


def retried_stacks(live):
    return {one.stack for one in live.view.services.values() if live.view.outcomes.get(one.id).state is not OutcomeState.FAILED}


@pytest.mark.parametrize(
    ("method", "message", "caller", "expected"),
    [
        (APPLY, applying("wiki"), ANN, {"wiki"}),
        (APPLY, applying("demo"), CI, {"demo"}),
        (SYNC, SyncRequest(), ANN, {"shop", "blog", "mail"}),
        (SYNC, SyncRequest(source="main"), ANN, {"shop", "blog"}),
        (SYNC, SyncRequest(source="main"), CI, {"shop"}),
        (SYNC, SyncRequest(source="main", only_news=True), ANN, set()),
        (SYNC, SyncRequest(source="main", only_news=True), CI, set()),
        (SYNC_STACKS, SyncStacksRequest(source="main", stacks=("blog",)), ANN, {"blog"}),
        (SYNC_STACKS, SyncStacksRequest(source="main", stacks=("shop",)), CI, {"shop"}),
    ],
)
def test_request_retries_only_its_own_stacks(method, message, caller, expected):
    async def story(live):
        await deploy_rejected_stacks(live)
        response = await live.calls.call(method, message, caller)
        assert retried_stacks(live) == expected
        if method is APPLY:
            assert response.retried == tuple(f"{name}_web" for name in expected)
        await live.until(lambda: all(live.running_tasks(f"{name}_web") for name in expected))

    play(story)


@pytest.mark.parametrize(
    ("method", "message"),
    [
        (APPLY, applying("wiki")),
        (SYNC, SyncRequest(source="other")),
        (SYNC_STACKS, SyncStacksRequest(source="main", stacks=("blog",))),
    ],
)
def test_limited_user_cannot_retry_another_stack(method, message):
    async def story(live):
        await deploy_rejected_stacks(live)
        with pytest.raises(StackdError) as caught:
            await live.calls.call(method, message, CI)
        assert (caught.value.code, retried_stacks(live)) == ("api.access.denied", set())

    play(story)
