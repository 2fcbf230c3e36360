"""The stacks in folders of end-to-end tests aren't deployed, unless they are asked for or already run."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.cli.stack_search import find_stacks
from stackd.cli.stack_selection import StackSelection
from stackd.engine.state.sources.reasons import sync_error
from stackd.gitops.layout.end_to_end import FOR_END_TO_END_TESTS, in_end_to_end_folder
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.sources import write

TEST = "e2e/compose.yaml"
INCLUDED = {".stackd.yaml": f"include: [{TEST}]"}


def status(source):
    (row,) = source.manager.view.source_statuses.values()
    return row


@pytest.mark.parametrize("folder", ["e2e", "E2E", "apps/web-e2e", "e2e_tests/db", "end-to-end", "integration-tests"])
def test_usual_names_are_recognized(folder):
    assert in_end_to_end_folder(f"{folder}/compose.yaml")


@pytest.mark.parametrize("path", ["test/stack.yaml", "integration/stack.yaml", "e2ee/stack.yaml", "e2e-chat/a.yml", "e2e.yaml"])
def test_environments_and_applications_are_no_tests(path):
    assert not in_end_to_end_folder(path)


def test_folder_of_the_selected_environment_is_no_test():
    assert not in_end_to_end_folder(TEST, "e2e")


@pytest.mark.parametrize("name", ["", "name: shop\n"])
def test_source_skips_a_test_stack_and_says_why(name):
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app("shop:1"), TEST: name + app("db:1")})
        assert source.images() == {"shop": "shop:1"}
        assert [(file.path, file.reason) for file in status(source).skipped] == [(TEST, FOR_END_TO_END_TESTS)]
        assert (sync_error(status(source)).message, status(source).warnings) == ("", ())

    play(story)


def test_running_test_stack_follows_later_commits_with_a_warning_until_it_is_deleted():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app("shop:1"), TEST: app("db:1"), **INCLUDED})
        assert status(source).warnings == ()
        await source.push({".stackd.yaml": "{}", TEST: app("db:2"), "web-e2e/compose.yaml": app()})
        assert source.images() == {"shop": "shop:1", "e2e": "db:2"}
        assert ["already runs" in warning for warning in status(source).warnings] == [True]
        await source.push({TEST: None, "e2e/stack.yaml": app("db:3")})
        assert source.images()["e2e"] == "db:3"
        await source.push({"e2e/stack.yaml": None})
        assert "e2e" not in manager.view.stacks or manager.view.stacks["e2e"].removing

    play(story)


def test_stack_that_moves_into_a_test_folder_is_reported_and_kept():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app("shop:1"), "blog.yaml": app("blog:1")})
        with pytest.raises(StackdError, match="no longer recognized"):
            await source.push({"shop.yaml": None, "e2e/shop/compose.yaml": app("shop:2")})
        assert source.images()["shop"] == "shop:1"

    play(story)


@pytest.mark.parametrize(
    ("selected", "settings", "names"),
    [(".", {}, ["shop"]), (".", INCLUDED, ["e2e", "shop"]), ("e2e", {}, ["e2e"]), (TEST, {}, ["e2e"])],
)
def test_apply_takes_a_test_stack_only_on_purpose(tmp_path, selected, settings, names):
    write(tmp_path, {"shop.yaml": app(), TEST: app(), **settings})
    found = find_stacks(StackSelection(paths=(str(tmp_path / selected),)), {})
    assert sorted(candidate.name for candidate in found.candidates) == names
