"""Tests which files of a repository count as stacks."""

from __future__ import annotations

import pytest

from stackd.cli.checkout import DigestOnlyStore
from stackd.gitops.onboarding.proposed_settings import propose_settings, settings_document
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.patterns import matches
from stackd.gitops.trees.directory import DirectoryTree
from stackd.gitops.trees.worktree import worktree
from stackd.manager.deploy.removals import choose_removals, hidden_stacks
from stackd.spec.yaml.writer import yaml_text
from tests.support.builders.sources import write
from tests.support.stack_files.repositories import LAYOUTS, STACK, stack

TREES = {"directory": DirectoryTree, "commit": lambda path: worktree(path, DigestOnlyStore())}


def read(path, files=None, *, kind="commit"):
    write(path, files or {})
    return StackReader({}).read(TREES[kind](path), "repo").snapshot("one")


def create(path, name):
    layout = LAYOUTS[name]
    write(path, layout.files)
    for link, target in layout.links.items():
        (path / link).parent.mkdir(exist_ok=True)
        (path / link).symlink_to(target)
    return layout


@pytest.mark.parametrize("kind", TREES)
@pytest.mark.parametrize("name", [name for name, layout in LAYOUTS.items() if not layout.needs_settings])
def test_git_source_finds_the_stacks_in_common_repository_layouts_without_settings(tmp_path, name, kind):
    layout = create(tmp_path, name)
    found = read(tmp_path, kind=kind)
    assert (found.problems, found.broken, found.stack_names()) == ((), (), set(layout.stacks))


@pytest.mark.parametrize("name", LAYOUTS)
def test_generated_stackd_yaml_makes_a_source_find_the_stacks(tmp_path, name):
    layout = create(tmp_path, name)
    settings = yaml_text(settings_document(propose_settings(TREES["commit"](tmp_path), "repo").settings))
    found = read(tmp_path, {".stackd.yaml": settings})
    assert (found.problems, found.broken, found.stack_names()) == ((), (), set(layout.stacks))


@pytest.mark.parametrize("text", ["servces:\n  web: {image: x}\n", "services:\n  web: [\n", "services:\n", ""])
def test_stack_file_with_a_mistake_is_broken_and_not_taken_for_another_tools(tmp_path, text):
    found = read(tmp_path, {"shop.yaml": text})
    assert ([one.name for one in found.broken], found.skipped) == (["shop"], {})


@pytest.mark.parametrize("settings", ["{approval: manual, prun: manual}", "approval: [", ""])
def test_invalid_settings_stop_the_whole_commit(tmp_path, settings):
    found = read(tmp_path, {".stackd.yaml": settings, "shop.yaml": STACK})
    assert [problem.position.file for problem in found.problems] == [".stackd.yaml"]


@pytest.mark.parametrize(
    ("files", "hint"),
    [
        ({".stackd.yml": "approval: manual"}, "rename it to .stackd.yaml"),
        ({".stackd-cluster.yml": "{}"}, "rename it to .stackd-cluster.yaml"),
        ({".stackd.yml": "approval: manual", ".stackd.yaml": "{}"}, "move its settings into .stackd.yaml, and delete it"),
    ],
)
def test_settings_with_the_short_ending_stop_the_whole_commit(tmp_path, files, hint):
    found = read(tmp_path, {**files, "shop.yaml": STACK})
    assert [(problem.code, problem.hint) for problem in found.problems] == [("source.settings.name", hint)]


@pytest.mark.parametrize("kind", TREES)
def test_settings_with_the_short_ending_apply_through_a_link(tmp_path, kind):
    (tmp_path / ".stackd.yaml").symlink_to(".stackd.yml")
    found = read(tmp_path, {".stackd.yml": "exclude: [blog.yaml]", "shop.yaml": STACK, "blog.yaml": STACK}, kind=kind)
    assert (found.problems, found.stack_names()) == ((), {"shop"})


@pytest.mark.parametrize(
    ("file", "files"),
    [
        ("shop.yaml", {"shop.yaml": "title: Shop\n"}),
        ("shop/compose.yaml", {"shop/compose.yaml": STACK, ".stackd.yaml": "exclude: [shop]\n"}),
        ("shop/compose.yaml", {"shop/compose.dev.yaml": STACK}),
        ("apps/shop.yaml", {"apps/shop.yaml": STACK}),
    ],
)
def test_deployed_stack_whose_file_is_no_longer_recognized_is_an_error(tmp_path, file, files):
    assert hidden_stacks({"shop": file}, read(tmp_path, files))["shop"].code == "source.stack.unrecognized"


def test_git_source_without_a_stack_file_reports_that_it_found_none(tmp_path):
    assert [one.code for one in read(tmp_path, {"apps/wiki.yaml": STACK}).warnings] == ["source.stacks.none"]


@pytest.mark.parametrize(
    ("files", "prune", "held"),
    [
        ({"b.yaml": "services: [\n"}, ("c",), ()),
        ({"moved/compose.yaml": "name: b\nservices: {app: {}}\n"}, ("c",), ()),
        ({"moved/compose.yaml": "name: b\nservices: [\n", "c.yaml": STACK}, (), ("b",)),
    ],
)
def test_skipped_stack_is_never_removed_even_if_its_file_moved(tmp_path, files, prune, held):
    found = read(tmp_path, {".stackd.yaml": "on_error: skip-stack\n", "a.yaml": STACK, **files})
    decision = choose_removals({"a": "a.yaml", "b": "b.yaml", "c": "c.yaml"}, found)
    assert (decision.prune, decision.held) == (prune, held)


@pytest.mark.parametrize(
    ("settings", "header", "value"),
    [
        ("{}", "", '"a b" # note'),
        ("env_file: compose", "", "a b"),
        ("stacks: {named: {env_file: compose}}", "name: named\n", "a b"),
        ("env_file: compose", "x-stackd: {env_file: docker}\n", '"a b" # note'),
    ],
)
def test_settings_or_the_stack_file_choose_the_syntax_of_env_files(tmp_path, settings, header, value):
    files = {".stackd.yaml": settings, "a/compose.yaml": header + stack("env_file: e"), "a/e": 'A="a b" # note\n'}
    assert read(tmp_path, files).stacks[0].spec.services[0].task.container.env == (f"A={value}",)


@pytest.mark.parametrize(
    ("pattern", "path", "expected"),
    [
        ("tests/", "a/tests/b/compose.yaml", True),
        ("/tests", "a/tests/compose.yaml", False),
        ("apps/*.yaml", "apps/a/b.yaml", False),
        ("apps/**/*.yaml", "apps/b.yaml", True),
        ("./apps/**", "apps/a/b.yaml", True),
        ("*.yml", "a/b.yaml", False),
    ],
)
def test_patterns_match_like_those_of_gitignore(pattern, path, expected):
    assert matches(pattern, path) is expected


def mounts(tmp_path, volumes, files):
    found = read(tmp_path, {"a/compose.yaml": stack(f"volumes: {volumes}", "volumes: {taken: }\n"), **files})
    return [one.problem for one in found.broken] or found.stacks[0].spec.services[0].task.container.mounts


def test_writable_directory_from_git_becomes_a_prefilled_volume_but_a_single_file_stays_synced(tmp_path):
    files = {"a/data/x": "1", "a/data/app.conf": "2", "a/db/.gitkeep": ""}
    volumes = "[./data:/a, './data/logs:/b:ro', ./data/app.conf:/c, ./db:/d]"
    found = [(one.type, one.source, one.subpath, bool(one.content), one.read_only) for one in mounts(tmp_path, volumes, files)]
    assert found == [
        ("volume", "a_data", "", True, False),
        ("volume", "a_data", "logs", True, True),
        ("bind", "./data/app.conf", "", True, True),
        ("volume", "a_db", "", False, False),
    ]


@pytest.mark.parametrize(
    ("volumes", "code"),
    [
        ("[./acme.json:/acme.json]", "spec.file.missing"),
        ("[./taken:/a, taken:/b]", "spec.mount.relative_in_git"),
        ("[../../x:/a]", "spec.file.escapes"),
    ],
)
def test_writable_path_that_cannot_become_a_volume_is_an_error(tmp_path, volumes, code):
    assert [one.code for one in mounts(tmp_path, volumes, {})] == [code]


PLACED = stack("deploy: {placement: {constraints: [node.role == manager]}}")


@pytest.mark.parametrize(
    ("files", "dialects"),
    [
        ({"a/stack.yml": STACK}, ["swarm"]),
        ({"a.yml": PLACED, "b.yml": "services: {app: {build: .}}"}, ["swarm", "compose"]),
        ({"a/docker-compose.yml": STACK}, ["swarm"]),
        ({"a/compose.yaml": STACK}, ["compose"]),
        ({"a/compose.yaml": stack("deploy: {replicas: 2}")}, ["swarm"]),
        ({"a/compose.yaml": stack("restart: always", "networks: {default: {driver: overlay}}")}, ["swarm"]),
        ({"a/compose.yaml": "include: [part.yaml]", "a/part.yaml": PLACED}, ["swarm"]),
        ({"a.yml": stack("mem_limit: 64m"), "b.yml": STACK}, ["compose", "compose"]),
        ({"a.yml": PLACED, "b/compose.yaml": STACK, "c.yml": stack("restart: always")}, ["swarm", "swarm", "compose"]),
        (
            {"a.yml": f"name: x\n{PLACED}", "b.yml": stack("cpus: 1"), "c.yml": stack("cpus: 1")},
            ["swarm", "compose", "compose"],
        ),
    ],
)
def test_proposed_settings_give_each_stack_the_life_cycle_that_it_was_written_for(tmp_path, files, dialects):
    write(tmp_path, files)
    settings = propose_settings(TREES["commit"](tmp_path), "repo").settings
    stacks = read(tmp_path, {".stackd.yaml": yaml_text(settings_document(settings))}).stacks
    assert [one.dialect for one in stacks] == dialects
    for one in (one for one in stacks if one.dialect == "swarm"):
        assert (one.spec.services[0].task.restart.condition, one.env_file_format) == ("any", "docker")
