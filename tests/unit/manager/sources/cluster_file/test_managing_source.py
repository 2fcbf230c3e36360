"""What only an admin may do with the source that manages the cluster, and the commits that wait for one."""

from __future__ import annotations

import pytest

from stackd.api.control import service, sources
from stackd.api.control.actions import PLAN_ACTION, Action, ActionRequest
from stackd.api.control.objects import REMOVE_OBJECT, RemoveRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.base.errors import StackdError
from stackd.engine.admit import inputs
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.stack import ExternalKind
from tests.support.builders.managed_cluster import ADMIN, play_managed, sealed
from tests.support.builders.planned_source import PlannedSource, app

CI = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER)
USERS = "users: {ann: {role: admin}, ci: {role: deployer}}\n"


def test_a_return_to_a_signed_commit_needs_a_new_approval():
    async def story(cluster):
        await cluster.declare("users: {ann: {role: deployer}}")
        await cluster.trust_signatures()
        old = cluster.files
        await cluster.push({CLUSTER_FILE: "users: {ann: {role: viewer}}"})
        await cluster.push(old)
        assert cluster.view.users.get("ann").role is UserRole.VIEWER
        (source,) = (await cluster.manager.calls.call(sources.SOURCES, Empty(), ADMIN)).items
        await cluster.run(inputs.ApproveSource, name="cluster", commit=source.awaits)
        await cluster.sync()
        assert cluster.view.users.get("ann").role is UserRole.DEPLOYER

    play_managed(story)


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        (sources.SUSPEND_SOURCE, sources.SuspendSourceRequest(name="cluster", span_ns=1)),
        (sources.RESUME_SOURCE, sources.ResumeSourceRequest(name="cluster")),
        (PLAN_ACTION, ActionRequest(action=Action.RESUME_SOURCE, source="cluster")),
        (REMOVE_OBJECT, RemoveRequest(kind=ExternalKind.NETWORK, name="edge")),
    ],
)
def test_a_deployer_cannot_overrule_an_admin(method, request_):
    async def story(cluster):
        await cluster.declare(USERS + "networks: {edge: {}}")
        await cluster.run(inputs.SuspendSource, name="cluster")
        with pytest.raises(StackdError, match="only an admin"):
            await cluster.manager.calls.call(method, request_, CI)
        await cluster.manager.calls.call(method, request_, ADMIN)

    play_managed(story)


@pytest.mark.parametrize("ann", ["", "ann: {role: viewer}, ", "new: {role: admin}, "])
def test_the_loss_of_the_last_admin_is_held_until_an_admin_approves_it(ann):
    async def story(cluster):
        await cluster.declare(USERS)
        with pytest.raises(StackdError, match="none of the present admins would be left: ann"):
            await cluster.declare(USERS.replace("ann: {role: admin}, ", ann))
        with pytest.raises(StackdError, match="only an admin"):
            await cluster.manager.calls.call(service.SYNC, service.SyncRequest(approve_prune=True), CI)
        assert cluster.entries()["users.ann"]["role"] == "admin"
        await cluster.manager.calls.call(service.SYNC, service.SyncRequest(approve_prune=True), ADMIN)
        assert cluster.entries().get("users.ann", {}).get("role") != "admin"

    play_managed(story)


def test_the_removal_of_a_login_is_held_while_a_service_needs_it():
    async def story(cluster):
        await cluster.declare(USERS + "registries: {r.test: {user: u, password: ./p.enc}}", {"p.enc": sealed("p")})
        stacks = await PlannedSource(cluster.manager).add()
        await stacks.push({"shop.yaml": app("r.test/app:1")})
        with pytest.raises(StackdError, match="shop_web pulls from it"):
            await cluster.declare(USERS)
        await stacks.push({"shop.yaml": app("other.test/app:1")})
        await cluster.sync()
        assert not cluster.view.cluster.logins

    play_managed(story)
