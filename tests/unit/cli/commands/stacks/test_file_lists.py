"""Tests that sources and commands read the same stacks from the lists under `stacks.NAME.files`."""

import pytest

from stackd.cli.stack_files import check_stacks
from stackd.cli.stack_selection import StackSelection
from stackd.gitops.reader import StackReader
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.planned_source import app, text_tree
from tests.support.builders.sources import write

SETTINGS = """\
on_error: skip-stack
stacks:
  shop: {files: [base/compose.yml, prod/compose.yml]}
  trial: {files: [./base/compose.yml, trial.yml]}
"""
FILES = {
    ".stackd.yaml": SETTINGS,
    "base/compose.yml": "name: other\n" + app("app:1"),
    "base/compose.unused.yml": app("unused:1"),
    "base/web.env": "A=1",
    "prod/compose.yml": app("app:2", "env_file: web.env"),
    "trial.yml": "services: {web: {user: ann}}",
}


@pytest.fixture(autouse=True)
def checkout(tmp_path, monkeypatch):
    write(tmp_path / "repo", FILES)
    monkeypatch.chdir(tmp_path / "repo")
    return tmp_path / "repo"


def read(changes=(), variables=(), environment=""):
    reader = StackReader(dict(variables), named_environment=NamedEnvironment(environment))
    return reader.read(text_tree(FILES | dict(changes)), "repo")


def images(found):
    return {one.spec.name: one.spec.services[0].task.container.image for one in found.stacks}


def test_source_merges_each_list_and_takes_no_other_stack_from_its_files():
    found = read()
    assert (images(found), found.broken, found.warnings) == ({"shop": "app:2", "trial": "app:1"}, (), ())
    assert found.stacks[0].spec.services[0].task.container.env == ("A=1",)


@pytest.mark.parametrize("changes", [{"trial.yml": "services: ["}, {".stackd.yaml": SETTINGS.replace("./base", "gone")}])
def test_broken_stack_leaves_the_one_with_the_same_base_alone(changes):
    found = read(changes)
    assert (list(images(found)), [one.name for one in found.broken]) == (["shop"], ["trial"])


def test_variables_of_all_stacks_with_one_base_are_checked_against_the_allowlist():
    found = read({"prod/compose.yml": app("app:$A"), "trial.yml": app("app:$B")}, {"A": "1", "B": "2"})
    assert found.variables_used == {"base/compose.yml": {"A", "B"}}


def test_rules_of_a_later_files_folder_apply():
    found = read({".stackd.yaml": SETTINGS + "folders: {prod: {approval: manual}, base: {approval: automatic}}"})
    assert [found.settings.rules_for(one.spec.name, one.file).needs_approval for one in found.stacks] == [True, False]
    assert found.warnings == ()


def test_environments_select_stacks_and_add_their_overlay(checkout):
    settings = SETTINGS.replace("trial.yml]", "trial.yml], only: [unused]") + "environments: {live: {}, unused: {}}"
    write(checkout, changes := {".stackd.yaml": settings, "prod/compose.live.yml": app("app:3")})
    for found in (read(changes, environment="live"), check_stacks(StackSelection((".",), environment="live"), {})):
        assert (images(found), found.skipped) == ({"shop": "app:3"}, {})


@pytest.mark.parametrize(
    ("paths", "names"),
    [(".", "shop trial"), ("prod", "shop"), ("trial.yml", "trial"), ("base/compose.yml prod/compose.yml prod", "shop")],
)
def test_path_selects_whole_stacks(paths, names):
    found = check_stacks(StackSelection(tuple(paths.split())), {})
    assert [one.spec for one in found.stacks] == [one.spec for one in read().stacks if one.spec.name in names]
    assert found.errors == ()


@pytest.mark.parametrize("path", ["base", "base/compose.yml"])
def test_shared_file_deploys_no_stack_but_validates_all(stackd, path):
    assert [one.code for one in check_stacks(StackSelection((path,)), {}).errors] == ["source.stack.ambiguous"]
    assert "2 files, no errors" in stackd("validate", "-f", path).out


def test_files_that_the_command_line_merges_are_taken_as_given(stackd):
    assert "image: app:1" in stackd("config", "-f", "trial.yml", "-f", "base/compose.yml").out


@pytest.mark.parametrize("files", ["[]", "a.yml", "[../a.yml]", "[/a.yml]", "[a/../../a.yml]", "[a.yml, a.yml]", "[a.yml"])
def test_invalid_list_is_an_error_and_not_a_reason_to_deploy_the_base_alone(checkout, files):
    write(checkout, {".stackd.yaml": f"stacks: {{shop: {{files: {files}}}}}"})
    assert {one.position.file for one in check_stacks(StackSelection(("base",)), {}).errors} == {".stackd.yaml"}


def test_missing_file_points_to_its_list(stackd, checkout):
    write(checkout, changes := {".stackd.yaml": SETTINGS.replace("trial.yml", "gone.yml")})
    assert "stacks.trial.files" in read(changes).broken[0].problem.hint
    assert "stacks.trial.files" in stackd("validate", "-f", ".").out
