"""`apply` stops before it loses data or undoes a newer commit, unless an option says that this is meant."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.errors import Refused
from stackd.base.levels import FEATURE_LEVEL
from stackd.cli.apply.origins import ALLOW_OLDER_COMMIT, allows_older_commit
from stackd.cli.core.errors import exit_code
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.values.notices import AppliedCommit
from tests.explore import virtual_cli
from tests.explore.world import Command
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.spec import load

APPLIES = "apply --detach --yes"

FIRST = AppliedCommit(id="1" * 12, committed_at=10)
SECOND = AppliedCommit(id="2" * 12, committed_at=20, ancestors=(FIRST.id,), known_since=20)


def shop(volume="data", image="db:1", name="shop", keys=""):
    return f"name: {name}\nservices: {{db: {{image: '{image}', volumes: ['{volume}:/data'], {keys}}}}}\nvolumes: {{{volume}: }}"


def running(manager, stack="shop"):
    container = manager.view.specs[manager.service(f"{stack}_db").submitted.spec].spec.container
    return container.image, container.mounts[0].source


@pytest.fixture
def run(tmp_path, monkeypatch):
    (tmp_path / ".git").mkdir()

    async def run(manager, words, text=None, commit=None):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        monkeypatch.setattr("stackd.cli.apply.origins.checked_out_commit", lambda top: commit)
        command = Command(words.split())
        if text is not None:
            (tmp_path / "stack.yaml").write_text(text)
            command.arguments += ["-f", str(tmp_path / "stack.yaml")]
        await virtual_cli.run_command(command, SimpleNamespace(call=lambda *given: manager.calls.call(*given, ANN)))
        await manager.settle()
        return command.exit_code, " ".join(command.output.split())

    return run


@pytest.mark.parametrize("words", [APPLIES, "plan", f"{APPLIES} --abandon-volume another"])
def test_empty_volume_in_place_of_data_stops_until_that_volume_is_abandoned(run, words):
    async def story(manager):
        await run(manager, APPLIES, shop())
        code, text = await run(manager, words, shop("orders"))
        assert (code, running(manager)) == (3, ("db:1", "shop_data")), text
        assert "`name: shop_data`" in text
        assert "`--abandon-volume shop_data`" in text
        assert (await run(manager, "apply --dry-run --abandon-volume shop_data", shop("orders")))[0] == 0
        await run(manager, f"{APPLIES} --abandon-volume shop_data", shop("orders"))
        assert running(manager) == ("db:1", "shop_orders")

    play(story)


def test_request_without_a_plan_is_stopped_too(run):
    async def story(manager):
        await run(manager, APPLIES, shop())
        with pytest.raises(Refused, match="empty volume"):
            await manager.calls.call(APPLY, ApplyRequest(stacks=(load(shop("orders")).spec,), files=("shop.yaml",)), ANN)

    play(story)


def test_data_of_a_removed_stack_stops_no_similar_new_one(run):
    async def story(manager):
        await run(manager, APPLIES, shop())
        await run(manager, "stack rm shop --yes")
        code, text = await run(manager, APPLIES, shop(name="blog"))
        assert (code, "shop_data on host1 would be left behind" in text) == (0, True), text

    play(story)


@pytest.mark.parametrize("words", [APPLIES, "plan"])
def test_ancestor_of_the_deployed_commit_exits_with_7_unless_it_is_allowed(run, words):
    async def story(manager):
        await run(manager, APPLIES, shop(image="db:2"), SECOND)
        code, text = await run(manager, words, shop(), FIRST)
        assert (code, running(manager)[0]) == (7, "db:2"), text
        assert all(way in text for way in ("`stackd rollback shop`", "`--allow-older-commit`", f"{ALLOW_OLDER_COMMIT}=1"))
        await run(manager, f"{APPLIES} --allow-older-commit", shop(), FIRST)
        assert running(manager)[0] == "db:1"

    play(story)


@pytest.mark.parametrize(
    ("options", "image", "commit", "warns"),
    [
        ("", "db:2", FIRST, False),
        ("", "db:1", SECOND, False),
        ("", "db:1", AppliedCommit(id="3" * 12, committed_at=30, ancestors=(FIRST.id,)), False),
        ("", "db:1", AppliedCommit(id="0" * 12, committed_at=1), True),
        ("--preview 1h", "db:1", FIRST, True),
    ],
    ids=["no change", "the same commit", "another branch", "older only by its date", "a preview"],
)
def test_other_commits_are_deployed(run, options, image, commit, warns):
    async def story(manager):
        await run(manager, f"{APPLIES} {options}", shop(image="db:2"), SECOND)
        code, text = await run(manager, f"{APPLIES} {options}", shop(image=image), commit)
        assert (code, running(manager)[0], "older commit" in text) == (0, image, warns), text

    play(story)


@pytest.mark.parametrize("words", [APPLIES, "plan"])
def test_preview_is_stopped_by_a_hazard_that_it_introduces(run, words):
    async def story(manager):
        await run(manager, APPLIES, shop())
        for name in ("shop-pr-7", "blog-pr-7"):
            code, text = await run(manager, f"{words} --preview 1h", shop(name=name, keys="user: 'app${OWNER}'"))
            assert (code, '"OWNER" is not set' in text) == (3, True), text
        assert list(manager.view.stacks) == ["shop"]

    play(story)


@pytest.mark.parametrize("is_recorded", [True, False], ids=["deployed since", "deployed by 1.6"])
def test_preview_is_not_stopped_by_a_hazard_that_its_original_runs_with(run, is_recorded):
    untidy = "user: 'app${OWNER}'"

    async def story(manager):
        await manager.calls.call(APPLY, ApplyRequest(stacks=(load(shop(keys="user: app")).spec,), files=("shop.yaml",)), ANN)
        if is_recorded:
            assert (await run(manager, APPLIES, shop(keys=untidy)))[0] == 0
        code, text = await run(manager, f"{APPLIES} --preview 1h", shop(name="shop-pr-7", image="db:2", keys=untidy))
        assert (code, running(manager, "shop-pr-7")[0]) == (0, "db:2"), text

    play(story)


def test_preview_may_replace_its_temporary_volume(run):
    async def story(manager):
        await run(manager, f"{APPLIES} --preview 1h", shop())
        code, text = await run(manager, f"{APPLIES} --preview 1h", shop("orders"))
        assert (code, running(manager)[1].startswith("shop_orders-")) == (0, True), text

    play(story)


def test_all_hazards_are_reported_at_once(run):
    async def story(manager):
        await run(manager, APPLIES, shop(), SECOND)
        code, text = await run(manager, APPLIES, shop("orders", keys="user: 'app${OWNER}'"), FIRST)
        assert code == 7
        for hazard in ("apply.outdated", "volume.orphaned", "spec.variable.unset"):
            assert f"error[{hazard}]" in text, text

    play(story)


def test_job_that_is_overtaken_after_its_plan_exits_with_7():
    assert exit_code(Refused("apply.outdated", "shop runs a newer commit")) == 7


@pytest.mark.parametrize(("value", "allows"), [("1", True), ("True", True), ("0", False), ("", False)])
def test_variable_allows_an_older_commit(value, allows):
    assert allows_older_commit({ALLOW_OLDER_COMMIT: value}) is allows


@pytest.mark.parametrize(
    ("name", "options", "stops"),
    [
        ("shop", "--environment staging", True),
        ("shop", "--environment staging --suffix -staging", False),
        ("shop", "--environment staging --adopt", False),
        ("shop", "--environment production", False),
        ("shop-staging", "--environment staging", False),
    ],
)
def test_forgotten_suffix_turns_no_running_stack_into_another_environment(run, tmp_path, name, options, stops):
    for environment in ("staging", "production"):
        (tmp_path / f"stack.{environment}.yaml").write_text("services: {db: {environment: {OVERLAY: used}}}")

    async def story(manager):
        await run(manager, APPLIES, shop(name=name))
        code, text = await run(manager, f"{APPLIES} {options}", shop(name=name))
        assert (code, "`--suffix -staging`" in text) == (3 if stops else 0, stops), text

    play(story)
