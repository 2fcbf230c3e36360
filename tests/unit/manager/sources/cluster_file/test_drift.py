"""Commands and commits that meet in one entry. `tests/property/manager/test_admin_decisions.py` has the general rule."""

import pytest

from stackd.api.control.cluster_file import UndoDriftRequest
from stackd.api.control.sources import PUT_SOURCE, PutSourceRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.engine.admit import inputs
from stackd.engine.state.values import UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.gitops.git.credentials import Credentials
from stackd.manager.deploy.sops_keys import seal_key
from stackd.security import age
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from tests.support.builders.managed_cluster import ADMIN, play_managed, sealed
from tests.unit.manager.sources.cluster_file.cluster_file_support import EVERYTHING, FILES


def test_commands_hold_through_commits_that_change_other_entries():
    async def story(cluster):
        await cluster.declare(EVERYTHING, FILES)
        await cluster.trust_signatures()
        await cluster.run(inputs.PutUser, name="ann", role=UserRole.VIEWER)
        await cluster.run(inputs.RemoveUser, name="ci")
        for history in (8, 9):
            await cluster.push({CLUSTER_FILE: EVERYTHING.replace("history: 7", f"history: {history}")})
            assert cluster.view.cluster.history_limit == history
            assert {one.name: one.role for one in cluster.view.users.values()} == {"ann": UserRole.VIEWER}
            assert {"users.ann", "users.ci"} <= cluster.problems().keys()

    play_managed(story)


def test_removed_entries_stay_removed_unless_a_commit_brings_new_content():
    async def story(cluster):
        await cluster.declare(EVERYTHING, FILES)
        await cluster.run(inputs.SetLogin, registry="registry.test:5000", login=None)
        await cluster.run(inputs.RemoveSource, name="other")
        await cluster.declare(EVERYTHING.replace("user: pull", "user: push"))
        assert not cluster.view.cluster.logins
        await cluster.declare(files={"word.enc": sealed("anotherswordfishAAAA")})
        assert (len(cluster.view.cluster.logins), "other" in cluster.view.sources) == (1, False)

    play_managed(story)


def test_a_commit_that_cannot_be_merged_changes_nothing():
    async def story(cluster):
        await cluster.declare(text := EVERYTHING.replace("role: admin", "role: viewer"), FILES)
        await cluster.run(inputs.PutUser, name="ann", role=UserRole.VIEWER, limit=StackLimit(stacks=("shop",)))
        await cluster.manager.handlers[PUT_SOURCE](PutSourceRequest(name="other", credentials=Credentials(token="new")), ADMIN)
        before = cluster.entries()
        for changed, path in ((EVERYTHING, "users.ann"), (text.replace("other.test", "third.test"), "sources.other")):
            with pytest.raises(StackdError, match=f"conflicts with a change by hand: {path}"):
                await cluster.declare(changed)
            assert cluster.entries() == before

    play_managed(story)


def test_a_key_that_the_file_lacks_is_reported_until_it_is_committed():
    async def story(cluster):
        await cluster.declare("settings: {age_keys: ./stack.enc}", FILES)
        await cluster.run(inputs.AddFileKey, key=seal_key(age.new_identity(), cluster.manager.key, cluster.view.now))
        for _ in range(2):
            await cluster.sync()
            assert cluster.problems() == {"settings.age_keys": "drift"}
        await cluster.declare(files=await cluster.export())
        assert not cluster.problems()

    play_managed(story)


def test_nothing_is_undone_that_the_admin_was_not_shown():
    async def story(cluster):
        await cluster.declare("users: {ann: {role: admin}}")
        plan = await cluster.drift.plan_undo(Empty(), ADMIN)
        await cluster.run(inputs.RemoveUser, name="ann")
        with pytest.raises(StackdError, match="plan has changed"):
            await cluster.drift.undo(UndoDriftRequest(plan=plan.digest), ADMIN)

    play_managed(story)
