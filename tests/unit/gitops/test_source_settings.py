"""The settings that a source has of itself: what they mean, and what is said of mistakes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft7Validator

from stackd.base.errors import SpecErrors
from stackd.gitops.directory import DirectoryTree
from stackd.gitops.settings import NO_SETTINGS, StackRules, read_settings
from stackd.gitops.snapshot import Reading, StackReader
from stackd.spec.schema import schema_text
from tests.support.builders.sources import a_stack_file, write

COPY = Path(__file__).parents[3] / "schemas" / "settings.schema.json"

SETTINGS = """\
approval: manual
notify: [ops_chat]
folders:
  prod:
    windows: [{days: mon-fri, from: "22:00", to: "06:00", time_zone: Europe/Berlin}]
    notify: [ops_chat, on_call]
  prod/tools: {windows: []}
stacks:
  blog: {approval: automatic, prune: manual}
"""


def test_the_copy_for_editors_is_the_schema_that_is_shipped() -> None:
    assert COPY.read_text("utf-8") == schema_text("settings")
    Draft7Validator.check_schema(json.loads(schema_text("settings")))


def test_the_nearest_place_that_says_something_counts() -> None:
    settings = read_settings(SETTINGS.encode())
    shop = settings.of("shop", "prod/shop/stack.yaml")
    assert (shop.needs_approval, shop.notify, len(shop.windows), shop.prunes) == (True, ("ops_chat", "on_call"), 1, True)
    assert settings.of("search", "prod/tools/search/stack.yaml").windows == ()
    assert settings.of("blog", "blog.yaml") == StackRules(notify=("ops_chat",), prunes=False)
    assert settings.of("blog", "production/blog.yaml").windows == (), "a folder isn't the beginning of a name"


def test_a_source_without_settings_deploys_everything_at_once() -> None:
    assert read_settings(b"# nothing yet\n") is NO_SETTINGS
    assert read_settings(b"{}").of("shop", "shop.yaml") == StackRules()
    assert NO_SETTINGS.of("shop", "shop.yaml") == StackRules()


@pytest.mark.parametrize(
    ("text", "place", "message", "hint"),
    [
        ("aproval: manual", "1:1", 'unknown key "aproval"', 'did you mean "approval"?'),
        ("stacks:\n  shop: {aproval: manual}", "2:10", 'unknown key "aproval" under stacks.shop', 'did you mean "approval"?'),
        ("approval: yes", "1:11", 'approval is one of automatic, manual, not the text "yes"', "automatic: changes"),
        ("prune_limit: many", "1:14", 'prune_limit must be a whole number, not the text "many"', "As many stacks"),
        ("windows:\n- {from: '22:00'}", "2:3", '"to" is missing under windows.0', None),
        ("windows:\n- {from: '22:00', to: '25:00'}", "2:23", 'windows.0.to can\'t be the text "25:00"', "When it closes"),
        ("windows:\n- {from: 22:00, to: '06:00', time_zone: Europe/Berln}", "2:41", "no time zone", 'mean "Europe/Berlin"'),
        ("- approval", "1:1", "the file must be a mapping, not a list", "How the stacks"),
        ("\n", "0:0", "the file holds nothing", "write {}"),
        ("approval: [", "1:12", "this is no YAML", None),
    ],
)
def test_a_mistake_is_shown_at_its_place(text: str, place: str, message: str, hint: str | None) -> None:
    with pytest.raises(SpecErrors) as raised:
        read_settings(text.encode())
    (problem,) = raised.value.problems
    assert problem.position is not None
    assert f"{problem.position.line}:{problem.position.column}" == place
    assert message in problem.message
    assert (hint or "") in (problem.hint or "")


def test_all_mistakes_are_found_at_once() -> None:
    with pytest.raises(SpecErrors) as raised:
        read_settings(b"approval: no\nwindows:\n- {days: funday, from: '1:00', to: '02:00'}\nprune: never\n")
    assert [problem.position.line for problem in raised.value.problems if problem.position] == [1, 3, 3, 4]


def read(root: Path, reader: StackReader | None = None) -> Reading:
    return (reader or StackReader({})).read(DirectoryTree(root), "source")


def test_a_source_has_its_settings_and_the_file_is_no_stack(tmp_path: Path) -> None:
    write(tmp_path, {"shop.yaml": a_stack_file()})
    plain = read(tmp_path)
    write(tmp_path, {".stackd.yaml": "approval: manual"})
    found = read(tmp_path)
    assert [stack.spec.name for stack in found.stacks] == ["shop"]
    assert found.settings.of("shop", "shop.yaml").needs_approval
    assert found.digest != plain.digest, "another setting is another state of the source"


def test_a_source_with_broken_settings_is_not_deployed(tmp_path: Path) -> None:
    write(tmp_path, {"shop.yaml": a_stack_file(), ".stackd.yaml": "approval: mostly"})
    reader = StackReader({})
    assert [problem.code for problem in read(tmp_path, reader).problems] == ["source.settings.value"]
    write(tmp_path, {".stackd.yaml": "approval: manual"})
    assert read(tmp_path, reader).problems == ()


@pytest.mark.parametrize(
    ("settings", "hint"),
    [
        ({"stacks": {"shpo": {}}}, 'did you mean "shop"?'),
        ({"folders": {"pord": {}}}, 'did you mean "prod"?'),
        ({"stacks": {"shop": {}}, "folders": {"prod/": {}}}, ""),
    ],
)
def test_settings_for_what_is_not_there_are_warned_of(tmp_path: Path, settings: dict[str, Any], hint: str) -> None:
    write(tmp_path, {"prod/shop/stack.yaml": a_stack_file(), ".stackd.yaml": json.dumps(settings)})
    found = read(tmp_path)
    assert not found.problems
    assert [warning.hint for warning in found.warnings] == ([hint] if hint else [])


def test_a_source_may_say_that_a_commit_that_fails_gives_way() -> None:
    assert read_settings(b"on_failure: revert").reverts
    assert not read_settings(b"on_failure: keep").reverts
