"""Tests of the env file with a stack's plain variables in a build's context."""

from __future__ import annotations

import pytest

from stackd.builds.commit_files import list_context
from stackd.gitops.builds.docker_ignore import is_ignored
from stackd.gitops.builds.env_file import with_env_file
from stackd.gitops.reader import StackReader
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.planned_source import text_tree

ENCRYPTED = "TOKEN=ENC[AES256_GCM,data:eA==,iv:eA==,tag:eA==,type:str]\nsops_version=3.9.0\n"
STACK = "services: {web: {build: ../src, x-stackd: {build_env_file: .env}}}"
FILES = {
    ".stackd.yaml": "{build: true, on_error: stop}",
    "shop/stack.yaml": STACK,
    "shop/.env.enc": "API=https://api.test\nURL=db://${TOKEN}\n".join(ENCRYPTED.splitlines(keepends=True)),
    "src/Dockerfile": "FROM scratch",
    "src/app/code": "1",
}


def read(files, environment=""):
    return StackReader({"HOME": "/root"}, named_environment=NamedEnvironment(environment)).read(text_tree(FILES | files), "ops")


def context(files, environment=""):
    (recipe,) = read(files, environment).stacks[0].recipes.values()
    tree = with_env_file(text_tree(FILES | files), recipe.context, recipe.dockerfile, recipe.env_file)
    listed = list_context(tree, recipe.context, recipe.dockerfile)
    return {file.path.removeprefix("context/"): tree.blobs.read(file.object_id).decode() for file in listed}


def test_the_file_has_only_the_stacks_plain_variables():
    assert context({"shop/.env": "TOKEN=laptop\nAPI=laptop\nMODE=a"})[".env"] == "API=https://api.test\nMODE=a\n"
    assert context({"shop/.env.staging": "API=staging"}, "staging")[".env"] == "API=staging\n"
    assert ".env" not in context({"shop/stack.yaml": "services: {web: {build: ../src}}"})


def test_only_a_plain_value_makes_another_build():
    def inputs(files, environment=""):
        return set(read(files, environment).stacks[0].recipes)

    assert inputs({"shop/.env": "MODE=a"}) != inputs({})
    assert inputs({"shop/.env.enc": FILES["shop/.env.enc"].replace("data:eA", "data:eQ")}) == inputs({})
    assert inputs({}, "staging") == inputs({}, "production")


def test_the_variables_follow_a_committed_file_unless_that_is_encrypted_or_ignored():
    assert context({"src/.env": "OWN=1"})[".env"] == "OWN=1\nAPI=https://api.test\n"
    assert context({"src/.env": ENCRYPTED})[".env"] == "API=https://api.test\n"
    ignoring = context({"src/.env": "OWN=1", "src/.dockerignore": ".env*"})
    assert ignoring[".env"] == "API=https://api.test\n"
    assert not is_ignored(".env", ignoring[".dockerignore"].split())
    assert is_ignored(".env.local", ignoring[".dockerignore"].split())


@pytest.mark.parametrize(
    ("written", "expected"),
    [("a b", "'a b'"), ("'#fff'", "'#fff'"), ("it's", '"it\'s"'), ("'$A'", '"\\$A"'), ('"a\\nb"', "'a\nb'"), ("", "")],
)
def test_a_value_is_quoted_as_dotenv_reads_it(written, expected):
    assert context({"shop/.env": f"X={written}"})[".env"].endswith(f"\nX={expected}\n")


@pytest.mark.parametrize(
    ("files", "code"),
    [
        ({"shop/stack.yaml": STACK.replace(".env", "../.env")}, "spec.value.form"),
        ({"shop/stack.yaml": STACK.replace(".env", "/etc/env")}, "spec.value.form"),
        ({"shop/stack.yaml": STACK.replace(".env", "app")}, "build.context.missing"),
        ({"shop/stack.yaml": STACK.replace(".env", "app/code/.env")}, "build.context.missing"),
        ({"shop/.env": "A=${HOME}"}, "build.variable.daemon"),
        ({"shop/.env": "A=" + "x" * 40_000}, "spec.limit.size"),
        ({"shop/.env": "A=a'\"`"}, "spec.env_file.bad"),
    ],
)
def test_a_file_that_cannot_be_written_is_refused(files, code):
    assert [problem.code for problem in read(files).problems] == [code]


def test_the_key_gets_a_warning_on_a_service_without_a_build():
    (stack,) = read({"shop/stack.yaml": STACK.replace("build: ../src", "image: a")}).stacks
    assert "build.key.unused" in [warning.code for warning in stack.warnings]
