"""Exit codes, the history, the status and the commit status report the same result."""

import pytest

from stackd.engine.slots.releases import manifest_retention
from stackd.engine.state.sources.progress import COMMITS_KEPT
from stackd.manager.notify.pending import COMMITS_REMEMBERED, statuses_due, with_statuses
from stackd.notify.commit_status import Outcome
from tests.support.builders.planned_source import PAUSES, PlannedSource, app
from tests.support.builders.team import ROLLS_BACK

TOGETHER = "revert_group: all\n"


async def assert_result(team, commit, result):
    code, outcome = {"converged": (0, "DONE"), "failed": (5, "FAILED"), "rolled_back": (6, "FAILED")}[result]
    await team.wait(commit, code)
    assert (await team.read(f"history {commit}"))["result"] == result
    assert (await team.read("status"))["sources"][0]["state"] == result
    view = team.manager.view
    assert [status.outcome.name for status, _ in statuses_due(view, view.sources.get("main"), (), view.now)] == [outcome]


@pytest.mark.parametrize(
    ("settings", "release", "command"),
    [
        ("", app("app:2"), "rollback shop --yes"),
        ("", app("bad", ROLLS_BACK), "status"),
        ("on_failure: revert", app("bad"), "status"),
    ],
    ids=["person", "failure_action", "revert"],
)
def test_rollback_that_holds_counts_only_for_a_commit_that_concerns_no_stack(tell, settings, release, command):
    async def story(team):
        await team.push(shop=release)
        await team.run(command, 0)
        await team.run("sync main --wait", 6)
        readme = await team.push()
        await assert_result(team, readme, "rolled_back")
        await team.run("sync main --wait", 6)
        await assert_result(team, await team.push(blog=app("app:2")), "converged")
        assert "Still rolled back: shop" in await team.run("sync main --wait", 0)
        await team.push(shop=app())
        await assert_result(team, await team.push(), "converged")
        assert (await team.read(f"history {readme}"))["result"] == "rolled_back"

    tell(story, TOGETHER + settings)


def test_release_has_the_ending_of_its_own_stack(tell):
    async def story(team):
        await team.push(shop=app("bad", PAUSES), blog=app("app:2"))
        for stack, state in (("shop", "failed"), ("blog", "converged")):
            assert (await team.read(f"history {stack}"))["items"][0]["ending"]["state"] == state

    tell(story)


def test_history_marks_only_the_release_that_was_rolled_back(tell):
    async def story(team):
        rejected = await team.push(shop=app("app:2"))
        await team.push(blog=app("app:2"))
        await team.run("rollback shop --yes", 0)
        for command in ("history", "history shop"):
            (line,) = (line for line in (await team.run(command)).splitlines() if "converged, then rolled back" in line)
            assert rejected[:12] in line

    tell(story)


@pytest.mark.parametrize(
    ("settings", "release", "command"),
    [
        ("", {"shop": app("app:2")}, "rollback shop --yes"),
        ("", {"shop": app("bad", ROLLS_BACK)}, "status"),
        ("on_failure: revert", {"shop": app("bad")}, "status"),
        ("on_failure: revert", {"new": app("bad")}, "status"),
    ],
    ids=["person", "failure_action", "revert", "revert_of_a_new_stack"],
)
def test_commit_that_a_hold_kept_out_stays_rolled_back_after_the_releases_expire(tell, monkeypatch, settings, release, command):
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 1)
    monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 1)
    (stack,) = release

    async def story(team):
        rejected = await team.push(**release)
        await team.run(command, 0)
        await team.run("sync main --wait", 6)
        readme = await team.push()
        for version in range(3, 8):
            await team.push(**{stack: app(f"app:{version}")})
            assert (await team.read(f"history {readme}"))["result"] == "rolled_back"
            await team.wait(readme, 6)
        assert rejected not in {one.label for one in team.manager.view.stored_releases(stack)}

    tell(story, TOGETHER + settings)


@pytest.mark.parametrize(
    ("settings", "file", "commands", "code"),
    [
        pytest.param("", app("app:2"), [], 0, id="converged"),
        pytest.param("", app("bad", PAUSES), [], 5, id="failed"),
        pytest.param("", app("bad", ROLLS_BACK), [], 6, id="failure_action"),
        pytest.param("on_failure: revert", app("bad"), [], 6, id="revert"),
        pytest.param("", app("app:2"), ["rollback shop --yes"], 6, id="person"),
        pytest.param("", app("app:2"), ["rollback shop --yes", "sync main --retry --wait"], 0, id="retried"),
    ],
)
def test_commit_keeps_its_result_after_its_release_expires(tell, monkeypatch, settings, file, commands, code):
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 1)
    monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 1)

    async def story(team):
        commit = await team.push(shop=file)
        for command in commands:
            await team.run(command, 0)
        for version in range(3, 8):
            await team.push(shop=app(f"app:{version}"))
            await team.wait(commit, code)
        assert commit not in {one.label for one in team.manager.view.stored_releases("shop")}

    tell(story, settings)


def test_expired_commit_that_a_later_rollback_has_undone_never_succeeds(tell, monkeypatch):
    async def story(team):
        commit = await team.push(shop=app("app:2"))
        await team.push(shop=app("app:3"))
        await team.run("rollback shop --to 1 --yes", 0)
        await team.wait(commit, 6)
        monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 1)
        monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 1)
        for version in range(4, 9):
            await team.push(shop=app(f"app:{version}"))
        await team.wait(commit, 6)

    tell(story)


@pytest.mark.parametrize(("retried", "code"), [(["shop"], 0), (["blog"], 6), (["shop", "blog"], 0)])
def test_result_of_an_expired_release_after_single_stacks_were_retried(tell, monkeypatch, retried, code):
    async def story(team):
        commit = await team.push(shop=app("app:2"), blog=app("app:2"))
        await team.run("rollback shop --yes", 0)
        await team.run("rollback blog --yes", 0)
        for stack in retried:
            await team.run(f"sync main --stack {stack} --retry --wait", 0)
        monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 1)
        monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 1)
        for version in range(3, 8):
            await team.push(shop=app(f"app:{version}"))
        await team.wait(commit, code, "--stack shop")

    tell(story)


@pytest.mark.parametrize("command", ["sync main --wait", "sync --wait"])
@pytest.mark.parametrize(
    ("fix", "code", "reason"),
    [
        (
            {"shop": app("app:2"), ".stackd": "{approval: manual, on_error: stop}"},
            5,
            "newest commit of main, {}, is blocked: shop is waiting for approval",
        ),
        ({"shop": app("app:2", "secrets: [key]") + "secrets: {key: {external: true}}"}, 3, 'needs the secret "key"'),
    ],
    ids=["waits", "refused"],
)
def test_failure_names_the_fix_that_is_not_deployed(tell, command, fix, code, reason):
    async def story(team):
        await team.push(shop=app("bad", PAUSES))
        assert "newest commit" not in await team.run(command, 5)
        commit = await team.commit(**fix)
        output = " ".join((await team.run(command, code)).split())
        assert reason.format(commit[:12]) in output

    tell(story, "on_error: stop")


def test_failure_names_the_fix_that_waits_for_its_promotion(tell):
    async def story(team):
        await team.push(shop=app("bad", PAUSES))
        staging = await PlannedSource(team.manager, "staging").add(suffix="-staging")
        staging.commits = team.source.commits
        await team.run("source update main --after staging --after-time 1h", 0)
        team.manager.sources.sync_now = lambda _name, insist, **_: team.source.sync(force=insist)
        commit = await team.commit(shop=app("app:2"), **{".stackd": "promote: stack"})
        staging.commit(team.source.files)
        await staging.sync()
        output = " ".join((await team.run("sync main --wait", 5)).split())
        assert f"newest commit of main, {commit[:12]}, is pending: shop is waiting for its promotion" in output

    tell(story)


def test_expired_failure_is_not_blamed_on_a_stack_with_a_similar_name(tell, monkeypatch):
    async def story(team):
        def push(image, other):
            return team.push(shop=app(image, PAUSES).replace("web:", "eu_api:"), shop_eu=app(other))

        await push("app:1", "app:1")
        commit = await push("bad", "app:2")
        monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 1)
        monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 1)
        for version in range(3, 8):
            await push(f"app:{version}", f"app:{version}")
        await team.wait(commit, 5, "--stack shop")
        await team.wait(commit, 0, "--stack shop_eu")

    tell(story)


@pytest.mark.parametrize(("image", "code"), [("app:2", 0), ("bad", 6)])
@pytest.mark.parametrize("neighbours", [1, COMMITS_KEPT + 1])
def test_waiting_commit_keeps_its_result_when_a_neighbour_deploys_it(tell, image, code, neighbours):
    async def story(team):
        ours = await team.push(shop=app(image))
        for number in range(neighbours):
            theirs = await team.push(blog=app(f"blog:{number}"))
        await team.wait(ours, 3)
        await team.run("approve main --yes")
        assert f"as part of {theirs[:12]}" in await team.wait(ours, code)
        await team.push(shop=app("app:3"))
        await team.run("approve main --yes", 0)
        await team.wait(ours, code)

    tell(story, "{approval: manual, on_failure: revert}")


@pytest.mark.parametrize(("image", "result"), [("app:2", Outcome.DONE), ("bad", Outcome.FAILED)])
def test_waiting_commit_gets_its_status_after_many_commits_of_a_neighbour(tell, image, result):
    async def story(team):
        posted = ()
        shown = {}

        def post():
            nonlocal posted
            view = team.manager.view
            due = statuses_due(view, view.sources["main"], posted, view.now)
            posted = with_statuses(posted, [record for _, record in due])
            shown.update({status.commit: status.outcome for status, _ in due})

        ours = await team.push(shop=app(image))
        for number in range(COMMITS_KEPT + COMMITS_REMEMBERED):
            post()
            assert shown[ours] is Outcome.WAITING
            await team.push(blog=app(f"blog:{number}"))
        await team.run("approve main --yes")
        post()
        assert shown[ours] is result
        assert len(posted) <= COMMITS_REMEMBERED + 1

    tell(story, "{approval: manual, on_failure: revert}")


def test_waiting_commit_is_superseded_if_one_of_its_stacks_is_replaced(tell):
    async def story(team):
        ours = await team.push(shop=app("app:2"), blog=app("app:2"))
        await team.push(blog=app("app:3"))
        await team.run("approve main --yes", 0)
        await team.wait(ours, 7)
        await team.wait(ours, 0, "--stack shop")

    tell(story, "approval: manual")


@pytest.mark.parametrize(("later", "code"), [({"blog": app("app:2")}, 6), ({"shop": app("bad", "user: ann")}, 7)])
def test_skipped_commit_is_blamed_only_if_its_stack_has_failed_as_it_wrote_it(tell, later, code):
    async def story(team):
        ours = await team.commit(shop=app("bad"))
        await team.push(**later)
        await team.wait(ours, code)

    tell(story, "on_failure: revert")


def test_expired_commit_stays_converged_if_only_a_later_one_was_rolled_back(tell, monkeypatch):
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 1)
    monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 1)

    async def story(team):
        good = await team.push(shop=app("app:2"))
        bad = await team.push(shop=app("bad"))
        for version in range(3, 8):
            await team.push(shop=app(f"app:{version}"))
        assert good not in {release.label for release in team.manager.view.stored_releases("shop")}
        await team.wait(good, 0)
        await team.wait(bad, 6)

    tell(story, "on_failure: revert")
