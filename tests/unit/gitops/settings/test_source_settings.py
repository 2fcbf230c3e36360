"""Tests of parsing and validating a source's `.stackd.yaml` settings."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft7Validator

from stackd.base.errors import SpecErrors
from stackd.base.time import DAY, HOUR, MINUTE
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import NO_SETTINGS, StackRules, read_settings
from stackd.gitops.snapshot import ReadResult
from stackd.gitops.trees.directory import DirectoryTree
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.schema import schema_text
from tests.support.builders.sources import a_stack_file, write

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


def test_schema_of_the_settings_is_valid_draft_7() -> None:
    Draft7Validator.check_schema(json.loads(schema_text("settings")))


def test_rule_for_one_stack_in_stackd_yaml_overrides_directory_and_top_level_rules() -> None:
    settings = read_settings(SETTINGS.encode())
    shop = settings.rules_for("shop", "prod/shop/stack.yaml")
    assert (shop.needs_approval, shop.notify, len(shop.windows), shop.prunes) == (True, ("ops_chat", "on_call"), 1, True)
    assert settings.rules_for("search", "prod/tools/search/stack.yaml").windows == ()
    assert settings.rules_for("blog", "blog.yaml") == StackRules(notify=("ops_chat",), prunes=False)
    assert settings.rules_for("blog", "production/blog.yaml").windows == (), "folders match whole path components"


def test_stackd_yaml_without_settings_gives_the_default_deploy_rules() -> None:
    assert read_settings(b"# nothing yet\n") is NO_SETTINGS
    assert read_settings(b"{}").rules_for("shop", "shop.yaml") == StackRules()
    assert NO_SETTINGS.rules_for("shop", "shop.yaml") == StackRules()


@pytest.mark.parametrize(
    ("text", "place", "message", "hint"),
    [
        ("aproval: manual", "1:1", 'unknown key "aproval"', 'did you mean "approval"?'),
        ("stacks:\n  shop: {aproval: manual}", "2:10", 'unknown key "aproval" under stacks.shop', 'did you mean "approval"?'),
        ("approval: yes", "1:11", 'approval must be one of automatic, manual, not the string "yes"', "automatic: deploy"),
        ("prune_limit: many", "1:14", 'prune_limit must be an integer, not the string "many"', "Maximum number of stacks"),
        ("windows:\n- {from: '22:00'}", "2:3", 'missing required key "to" under windows.0', None),
        ("windows:\n- {from: '22:00', to: '25:00'}", "2:23", 'windows.0.to cannot be the string "25:00"', "the window closes"),
        (
            "windows:\n- {from: 22:00, to: '06:00', time_zone: Europe/Berln}",
            "2:41",
            "not a known time zone",
            'mean "Europe/Berlin"',
        ),
        ("- approval", "1:1", "the file must be a mapping, not a list", "Controls how the stacks"),
        ("\n", "0:0", "the file is empty", "write {}"),
        ("approval: [", "1:12", "invalid YAML", None),
    ],
)
def test_error_in_stackd_yaml_has_a_position_a_message_and_a_hint(
    text: str, place: str, message: str, hint: str | None
) -> None:
    with pytest.raises(SpecErrors) as raised:
        read_settings(text.encode())
    (problem,) = raised.value.problems
    assert problem.position is not None
    assert f"{problem.position.line}:{problem.position.column}" == place
    assert message in problem.message
    assert (hint or "") in (problem.hint or "")


def test_all_errors_in_stackd_yaml_are_reported_at_once() -> None:
    with pytest.raises(SpecErrors) as raised:
        read_settings(b"approval: no\nwindows:\n- {days: funday, from: '1:00', to: '02:00'}\nprune: never\n")
    assert [problem.position.line for problem in raised.value.problems if problem.position] == [1, 3, 3, 4]


def read(root: Path, reader: StackReader | None = None) -> ReadResult:
    return (reader or StackReader({})).read(DirectoryTree(root), "source")


def test_stackd_yaml_is_loaded_as_settings_and_not_treated_as_a_stack(tmp_path: Path) -> None:
    write(tmp_path, {"shop.yaml": a_stack_file()})
    plain = read(tmp_path)
    write(tmp_path, {".stackd.yaml": "approval: manual"})
    found = read(tmp_path)
    assert [stack.spec.name for stack in found.stacks] == ["shop"]
    assert found.settings.rules_for("shop", "shop.yaml").needs_approval
    assert found.digest != plain.digest, "the settings are part of the source digest"


def test_invalid_stackd_yaml_is_a_gitops_sync_error_until_fixed(tmp_path: Path) -> None:
    write(tmp_path, {"shop.yaml": a_stack_file(), ".stackd.yaml": "approval: mostly"})
    reader = StackReader({})
    assert [problem.code for problem in read(tmp_path, reader).problems] == ["source.settings.value"]
    write(tmp_path, {".stackd.yaml": "approval: manual"})
    assert read(tmp_path, reader).all_errors == ()


@pytest.mark.parametrize(
    ("settings", "hint"),
    [
        ({"stacks": {"shpo": {}}}, 'did you mean "shop"?'),
        ({"folders": {"pord": {}}}, 'did you mean "prod"?'),
        ({"stacks": {"shop": {}}, "folders": {"prod/": {}}}, ""),
    ],
)
def test_rules_in_stackd_yaml_for_an_unknown_stack_or_directory_cause_a_warning(
    tmp_path: Path, settings: dict[str, Any], hint: str
) -> None:
    write(tmp_path, {"prod/shop/stack.yaml": a_stack_file(), ".stackd.yaml": json.dumps(settings)})
    found = read(tmp_path)
    assert not found.all_errors
    assert [warning.hint for warning in found.warnings] == ([hint] if hint else [])


def test_on_failure_setting_enables_rollback_of_a_failed_commit() -> None:
    assert read_settings(b"on_failure: revert").reverts
    assert not read_settings(b"on_failure: keep").reverts


@pytest.mark.parametrize("key", ["days", "from", "to"])
def test_value_of_a_deploy_window_may_be_a_block_scalar_that_ends_with_a_newline(key: str) -> None:
    window = {"days": "mon-fri", "from": "09:00", "to": "17:00"}
    plain, block = (json.dumps({"windows": [one]}).encode() for one in (window, window | {key: f"{window[key]}\n"}))
    assert read_settings(block) == read_settings(plain)


@pytest.mark.parametrize(
    "key", ["stacks", "folders", "environments", "include", "exclude", "names", "notify", "windows", "pull_requests"]
)
def test_emptied_section_counts_as_omitted(key: str) -> None:
    assert read_settings(f"approval: manual\n{key}:\n  # gone\n".encode()) == read_settings(b"approval: manual")


@pytest.mark.parametrize("rules", ["", "{windows: , notify: }"])
@pytest.mark.parametrize("scope", ["stacks: {shop: %s}", "folders: {prod: %s}", "environments: {live: %s}"])
def test_emptied_section_keeps_the_protections_of_the_outer_scope(scope: str, rules: str) -> None:
    outer = "approval: manual\nnotify: [chat]\nwindows: [{from: '22:00', to: '06:00'}]\n"
    settings = read_settings((outer + scope % rules).encode()).for_environment(NamedEnvironment("live"))
    assert settings.rules_for("shop", "prod/shop.yaml") == read_settings(outer.encode()).rules_for("shop", "prod/shop.yaml")


def test_emptied_environment_and_commit_status_still_exist() -> None:
    settings = read_settings(b"commit_status:\nenvironments:\n  live:\nstacks:\n  blog:\n  shop: {only: [live]}")
    assert (settings.known_environments, settings.forge) == (("live",), "")


@pytest.mark.parametrize(
    "text",
    [
        "approval:",
        "self_heal:",
        "self_heal: true",
        "self_heal: 0d",
        "self_heal: 1h1d",
        "notify: a b",
        "exclude: '!a'",
        "stacks: {shop: {only: }}",
        "stacks: {shop: {files: }}",
        "environments:\nstacks: {shop: {only: [live]}}",
    ],
)
def test_value_without_one_clear_meaning_is_refused(text: str) -> None:
    with pytest.raises(SpecErrors):
        read_settings(text.encode())


@pytest.mark.parametrize(
    ("written", "delay"), [("false", 0), ("off", 0), ("10m", 10 * MINUTE), ("1d", DAY), ("2d12h", 2 * DAY + 12 * HOUR)]
)
def test_self_heal_takes_false_and_days(written: str, delay: int) -> None:
    settings = read_settings(f"self_heal: 5s\nstacks: {{shop: {{self_heal: {written}}}}}".encode())
    assert settings.rules_for("shop", "shop.yaml").self_heal_ns == delay


@pytest.mark.parametrize("key", ["notify", "include", "exclude"])
def test_list_of_one_item_needs_no_brackets(key: str) -> None:
    assert read_settings(f"{key}: chat".encode()) == read_settings(f"{key}: [chat]".encode())
