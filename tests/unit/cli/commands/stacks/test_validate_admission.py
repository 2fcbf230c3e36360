"""Tests the checks that `stackd validate` takes from the cluster."""

import json

import pytest

from stackd.spec.cluster_file.keys import CLUSTER_FILE
from tests.support.builders.managed_cluster import sealed
from tests.support.builders.planned_source import app
from tests.support.builders.sources import Repository, write
from tests.unit.manager.sources.cluster_file.cluster_file_support import EVERYTHING, FILES


@pytest.fixture
def validate(stackd, tmp_path):
    def run(files, *options, severity="error"):
        write(tmp_path / "repo", files)
        items = json.loads(stackd("validate", "-f", str(tmp_path / "repo"), "-o", "json", *options).out)["items"]
        return [(one["code"], one["line"]) for one in items if one["severity"] == severity]

    return run


@pytest.mark.parametrize("options", [(), ("--git",)])
def test_each_refused_stack_is_reported_once(validate, options):
    files = {
        "a.yaml": app(more="depends_on: [databse]") + "networks: {default: {name: shared}}",
        "b.yaml": app(more="secrets: [s]") + "secrets: {s: {file: './s.enc#pasword'}}",
        "c.yaml": app(more="secrets: [s], privileged: true") + "secrets: {s: {external: true}}",
        "d.yaml": app() + "networks: {default: {name: shared, external: true}}",
        "s.enc": sealed("x"),
    }
    assert [code for code, _ in validate(files, *options)] == ["deploy.depends.missing", "secret.file.value"]


@pytest.mark.parametrize(
    "text",
    [
        EVERYTHING,
        "settings: {cert_expiry: 30d, acme: {email: a@example.test, challenge: dns-01, hook: /opt/only-on-managers}}",
        "sources: {own: {manages_cluster: true, ssh_key: ./word.enc, known_hosts: x}, other: {token: ./word.enc}}",
    ],
    ids=["everything", "hook", "logins"],
)
def test_valid_cluster_file_needs_no_key(validate, text):
    assert validate(FILES | {CLUSTER_FILE: text}, "--git") == validate({}, severity="warning") == []


def test_each_refused_entry_of_a_cluster_file_is_reported_with_its_line(validate):
    text = """settings:
      backup: {to: offsite, schedule: every day}
      ingress: {trusted_proxies: [192.0.2.0/42]}
      history: 7\nsources:
      ops: {signers: ./allowed_signers, manages_cluster: true}
      live: {after: ops}
    """
    assert sorted(line for _, line in validate({CLUSTER_FILE: text}, "--git")) == [2, 3, 6]


def test_object_that_a_command_may_have_created_gets_only_a_warning(validate):
    text = "settings: {backup: {to: offsite}, notify: [chat]}\nenvironments: {live: {users: [ci], sources: [main]}}"
    assert (validate({CLUSTER_FILE: text}), len(validate({}, severity="warning"))) == ([], 4)


def test_stacks_conflict_with_the_cluster_file_only_in_a_git_source(validate):
    files = {CLUSTER_FILE: "networks: {edge: {}}", "a.yaml": app() + "networks: {default: {name: edge, internal: true}}"}
    assert (validate(files), validate({}, "--git")) == ([], [("deploy.object.owned", 0)])


@pytest.mark.needs("git")
def test_cluster_file_cannot_use_what_git_ignores(validate, tmp_path):
    Repository(tmp_path / "repo")
    files = {CLUSTER_FILE: "configs: {motd: {file: ./motd}}", "motd": "hello", ".gitignore": "motd"}
    assert validate(files, "--git") == [("spec.file.missing", 1)]


@pytest.mark.parametrize(
    "files",
    [
        {"a.yaml": app(more="cap_add: [CHOWN, CHOWN]"), ".stackd.yaml": "dialect: compose"},
        {
            "a.yaml": app(more="extends: {file: b/c.yaml, service: web}"),
            "b/c.yaml": "services: {web: {},\n odd: {x-a: 1, b: 2}}",
        },
        {CLUSTER_FILE: "settings:\n  history: '7'"},
    ],
)
def test_file_that_loads_gets_a_warning_where_an_editor_would_mark_it(validate, files):
    assert (validate(files), validate({}, severity="warning")) == ([], [("spec.schema", 2)])


def test_each_file_gets_its_warning_although_values_repeat(validate):
    twice = app(more="cap_add: [CHOWN, CHOWN]")
    files = {
        "a.yaml": app(more="command: [CHOWN, CHOWN]"),
        "b.yaml": twice,
        "c.yaml": twice,
        ".stackd.yaml": "dialect: compose",
    }
    assert validate(files, severity="warning") == [("spec.schema", 2)] * 2


def test_refusal_that_names_no_entry_of_a_cluster_file_is_reported_once(validate):
    assert len(validate({CLUSTER_FILE: "settings:\n  backup: {to: 'no name'}\n"})) == 1


def test_a_commit_id_or_a_base_that_a_source_would_not_supply_is_reported(validate):
    files = {
        ".stackd.yaml": "build: true",
        "blog.yaml": app("blog:${STACKD_COMMIT:-latest}"),
        "shop.yaml": "services: {a: {build: a}, b: {build: b}}",
        "a/Dockerfile": "FROM shop-b",
        "b/Dockerfile": "FROM shop-a",
    }
    assert [code for code, _ in validate(files, "--git")] == ["spec.variable.commit"]
    assert "build.base.bad" in {code for code, _ in validate(files, "--git", severity="warning")}


def test_env_file_that_git_ignores_gets_the_command_for_its_encrypted_copy(stackd, tmp_path):
    checkout = Repository(tmp_path / "repo")
    checkout.commit({".gitignore": "app.env", "shop/compose.yaml": app(more="env_file: app.env"), "shop/app.env": "A=1"})
    said = stackd("validate", "--git", "-f", str(checkout.path)).out
    assert " stackd secret encrypt shop/app.env --to shop/app.env.enc --variables`" in said


def test_variable_that_only_an_env_file_sets_is_told_why_it_is_empty(stackd, tmp_path):
    write(tmp_path, {"compose.yaml": app(more="env_file: app.env, command: [run, '${A}', '${B}']"), "app.env": "A=1"})
    said = stackd("validate", "-f", str(tmp_path)).out
    assert "an `env_file` doesn't supply ${A}" in said
    assert "an `env_file` doesn't supply ${B}" not in said


@pytest.mark.parametrize(("mode", "codes"), [("", {"volume.split_folder"}), (":ro", set())])
def test_folder_that_two_stacks_would_split_is_reported_for_git(validate, mode, codes):
    text = app(more=f"volumes: ['../inbox:/in{mode}']")
    files = {"shop/compose.yaml": text, "blog/compose.yaml": text, "inbox/a": "1"}
    assert {code for code, _ in validate(files, "--git")} == codes
