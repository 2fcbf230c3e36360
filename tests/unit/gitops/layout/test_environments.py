"""Tests of environments by file name: overlays, suffixes, settings and misspelt names."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from stackd.cli.checkout import DigestOnlyStore
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import read_settings
from stackd.gitops.trees.directory import DirectoryTree
from stackd.gitops.trees.worktree import worktree
from stackd.manager.deploy.removals import choose_removals, hidden_stacks
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.planned_source import app
from tests.support.builders.sources import write

LISTED = {".stackd.yaml": "environments: {staging: {}, production: {approval: manual}}\n"}
SHOP = {
    "shop/stack.yaml": app("app:${TAG}", "volumes: ['data:/data'], hostname: '${STACKD_ENVIRONMENT:-none}-${SIZE}'")
    + "volumes: {data: {}}",
    "shop/stack.staging.yaml": "services: {web: {deploy: {replicas: 2}}}",
    "shop/.env": "TAG=1\nSIZE=big\n",
    "shop/.env.staging": "TAG=2\n",
}


def read(path, files, name="", suffix=""):
    write(path, files)
    reader = StackReader({}, named_environment=NamedEnvironment(name, suffix))
    return reader.read(worktree(path, DigestOnlyStore()), "repo").snapshot("one")


def test_overlays_are_merged_and_the_suffix_renames_the_stack_with_its_volumes(tmp_path):
    (stack,) = read(tmp_path, SHOP, "staging", "-staging").stacks
    (web,) = stack.spec.services
    container = web.task.container
    assert (stack.spec.name, container.mounts[0].source) == ("shop-staging", "shop-staging_data")
    assert (container.image, container.hostname, web.settings.replicas) == ("app:2", "staging-big", 2)


def test_environment_overlay_files_are_ignored_when_no_environment_is_selected(tmp_path):
    found = read(tmp_path, SHOP | {"shop.yaml": "name: a\n" + app(), "shop.staging.yaml": "name: b\n" + app()})
    assert (found.problems, found.broken, found.stack_names()) == ((), (), {"shop", "a", "b"})
    assert next(one for one in found.stacks if one.spec.name == "shop").spec.services[0].task.container.image == "app:1"


def test_environment_overlay_file_in_the_repository_root_is_not_loaded_as_its_own_stack(tmp_path):
    files = LISTED | {"shop.yaml": app(), "shop.staging.yaml": "name: shop\n" + app("app:2")}
    for name, image in (("staging", "app:2"), ("production", "app:1")):
        found = read(tmp_path, files, name)
        assert (found.problems, found.broken, found.skipped) == ((), (), {})
        assert [one.spec.services[0].task.container.image for one in found.stacks] == [image]


def test_a_new_overlay_is_noticed_by_a_reader_that_has_cached_the_stack(tmp_path):
    reader = StackReader({}, named_environment=NamedEnvironment("production"))
    for files, image in ((LISTED | SHOP, "app:1"), ({"shop/.env.production": "TAG=3"}, "app:3")):
        write(tmp_path, files)
        assert reader.read(DirectoryTree(tmp_path), "repo").stacks[0].spec.services[0].task.container.image == image


@pytest.mark.parametrize("skips", ["", "on_error: skip-stack\n"])
@pytest.mark.parametrize(
    ("settings", "more", "name", "message"),
    [
        (LISTED, "", "prodution", 'unknown environment "prodution"'),
        ({}, "", "stagign", 'unknown environment "stagign"'),
        (LISTED, "shop/stack.prod.yaml", "production", "stack.prod.yaml is named after"),
        (LISTED, "shop/stack.qa.yaml", "production", "stack.qa.yaml is named after"),
        (LISTED, "shop/.env.prodution", "production", ".env.prodution is named after"),
        (LISTED, "mail/stack.stagign.yaml", "production", "stack.stagign.yaml is named after"),
        ({"shop/.env.production": ""}, "shop/stack.prodution.yaml", "production", "stack.prodution.yaml is named after"),
        (LISTED, "shop/stack.staging.yml", "staging", "found two overlays"),
    ],
)
def test_misspelt_environment_name_prevents_the_whole_commit_from_being_deployed(
    tmp_path, skips, settings, more, name, message
):
    files = SHOP | settings | ({more: "" if ".env" in more else app()} if more else {})
    files[".stackd.yaml"] = skips + files.get(".stackd.yaml", "prune: automatic")
    (problem,) = read(tmp_path, files, name).problems
    assert problem.message.startswith(message)


def test_files_with_other_purposes_are_not_taken_for_misspelt_overlays(tmp_path):
    others = {
        "shop/.env.example": "",
        "shop/stack.override.yaml": app(),
        "wiki/stack.yaml": "include: [stack.db.yaml]",
        "wiki/stack.db.yaml": app(),
        "values.yaml": "a: 1",
        "values.dev.yaml": "a: 2",
    }
    found = read(tmp_path, LISTED | SHOP | others, "production")
    assert (found.problems, found.broken, found.stack_names()) == ((), (), {"shop", "wiki"})


@pytest.mark.parametrize(
    "mail",
    [
        {"mail/stack.staging.yaml": app()},
        {"mail/stack.yaml": app("app:${TAG:?}"), "mail/.env.staging": "TAG=1"}
        | {".stackd.yaml": LISTED[".stackd.yaml"] + "stacks: {mail: {only: [staging]}}"},
    ],
)
def test_stack_restricted_to_one_environment_is_pruned_normally_in_the_other_environments(tmp_path, mail):
    files = LISTED | SHOP | mail
    assert read(tmp_path, files, "staging", "-s").stack_names() == {"shop-s", "mail-s"}
    found = read(tmp_path, files, "production")
    assert (found.problems, found.broken, found.warnings, found.stack_names()) == ((), (), (), {"shop"})
    owned = {"shop": "shop/stack.yaml", "mail": next(iter(mail))}
    assert (hidden_stacks(owned, found), choose_removals(owned, found).prune) == ({}, ("mail",))


def test_stack_skipped_for_errors_keeps_its_environment_suffix_and_is_not_pruned(tmp_path):
    files = SHOP | {".stackd.yaml": "on_error: skip-stack", "shop/stack.staging.yaml": "services: {web: {prots: []}}"}
    (broken,) = read(tmp_path, files, "staging", "-s").broken
    assert (broken.name, broken.problem.position.file) == ("shop-s", "shop/stack.staging.yaml")


def test_deploy_rules_of_an_environment_override_top_level_rules_but_not_per_stack_rules():
    settings = read_settings(LISTED[".stackd.yaml"].encode() + b"prune: manual\nstacks: {docs: {approval: automatic}}")
    production = settings.for_environment(NamedEnvironment("production", "-p"))
    assert [production.rules_for(name, "x.yaml").needs_approval for name in ("shop-p", "docs-p")] == [True, False]
    assert not production.rules_for("shop-p", "x.yaml").prunes
    assert not settings.for_environment(NamedEnvironment("staging")).rules_for("shop", "x.yaml").needs_approval


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("environments: {staging: {}}\nstacks: {a: {only: [stagign]}}", 'unknown environment "stagign"'),
        ("environments: {a/b: {}}", 'invalid name "a/b"'),
        ("folders: {a: {only: [b]}}", 'unknown key "only"'),
    ],
)
def test_invalid_environment_settings_are_errors(text, message):
    with pytest.raises(SpecErrors, match=message):
        read_settings(text.encode())
