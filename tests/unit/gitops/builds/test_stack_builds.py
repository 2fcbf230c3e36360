"""Tests of the builds that a commit asks for, and of what decides whether two are the same."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.levels import without_notes
from stackd.gitops.builds.docker_ignore import is_ignored
from stackd.gitops.reader import StackReader
from stackd.gitops.trees.directory import DirectoryTree
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.stack.digest import blob_digest
from tests.support.builders.planned_source import text_tree

FILES = {
    ".stackd.yaml": "build: true",
    "shop/stack.yaml": "services: {web: {build: ../src}}",
    "src/Dockerfile": "FROM scratch",
    "src/.dockerignore": "*.md\nlogs/*",
    "src/code": "1",
}

AMBIGUOUS = "services: {a: {build: ../src, image: x}, b: {build: {context: ../src, target: t}, image: x}, c: {image: x}}"

ENCRYPTED = "TOKEN=ENC[AES256_GCM,data:eA==,iv:eA==,tag:eA==,type:str]\nsops_version=3.9.0\n"


def read(files, reader=None):
    return (reader or StackReader({})).read(text_tree(FILES | files), "ops")


def web(build):
    return {"shop/stack.yaml": f"services: {{web: {{build: {{context: ../src, {build}}}}}}}"}


def images(files, reader=None):
    found = read(files, reader)
    assert not found.all_errors
    return {service.name: service.task.container.image for service in found.stacks[0].spec.services}


@pytest.mark.parametrize(
    ("change", "is_other_build"),
    [
        ({"src/code": "2"}, True),
        ({"src/new": ""}, True),
        ({"src/Dockerfile": "FROM busybox"}, True),
        ({"src/.dockerignore": "code"}, True),
        ({"src/docs/README.md": ""}, True),
        ({"src/logs/.keep": ""}, True),
        (web("target: small"), True),
        (web("args: {A: '1'}"), True),
        ({"shop/stack.yaml": "services: {web: {build: ../src, platform: linux/arm64}}"}, True),
        ({"src/README.md": "ignored"}, False),
        ({"elsewhere": "x"}, False),
        (web("tags: [a], cache_from: [b], dockerfile: ./Dockerfile"), False),
        ({"shop/stack.yaml": "services: {web: {build: ../src, image: named, command: other}}"}, False),
    ],
)
def test_a_build_is_another_exactly_if_its_inputs_are(change, is_other_build):
    reader = StackReader({})
    assert (images({}, reader) != images(change, reader)) == is_other_build


def test_each_key_that_is_not_used_gets_a_warning_at_its_line():
    found = read(web("tags: [a], cache_from: [b], target: small"))
    assert [(warning.message, warning.position.line) for warning in found.warnings] == [
        ("the build of shop_web doesn't use build.cache_from", 1),
        ("the build of shop_web doesn't use build.tags", 1),
    ]
    assert not read(web("target: small")).warnings
    assert not read(web("cache_from: [b]") | {".stackd.yaml": "{}"}).warnings


@pytest.mark.parametrize(
    ("files", "inputs", "definition"),
    [
        ({}, "47fc4a0e715518c94bf17a8316dd9c9a", "17910d6f33cee71f7d019b5bd4f22ff7"),
        (
            web("args: {A: '1'}, labels: {b: c}, target: t, network: none, extra_hosts: ['h:10.0.0.1']") | {"shop/.env": "X=1"},
            "bbc1c2ba1def94c4daf18581de897998",
            "505d93004706116ba93acd584634bbf6",
        ),
    ],
)
def test_a_build_and_its_stack_keep_their_stored_digests(files, inputs, definition):
    """The digests are those that 1.6.0 gives with `defaults: "1.3"`, without the notes of which keys were filled in."""
    (stack,) = read(files).stacks
    assert list(stack.recipes) == [inputs]
    services = tuple(replace(service, filled_fields=(), loose_pins=()) for service in stack.spec.services)
    assert blob_digest(encode_for_digest(without_notes(replace(stack.spec, services=services)))) == definition


def test_an_ignored_dockerfile_still_counts():
    ignoring = {"src/.dockerignore": "Dockerfile"}
    assert images(ignoring) != images(ignoring | {"src/Dockerfile": "FROM busybox"})


@pytest.mark.parametrize(
    ("patterns", "path", "expected"),
    [
        (["*.md"], "a.md", True),
        (["*.md"], "docs/a.md", False),
        (["**/*.md"], "docs/a.md", True),
        (["/docs/"], "docs/a/b", True),
        (["docs/**"], "docs", False),
        (["*.py[cod]"], "a.pyc", True),
        (["a.b"], "axb", False),
        (["*", "! src"], "src/a", False),
        (["*", "!src", "src/tests"], "src/tests/a", True),
        (["*", "!**.py"], "src/a.py", False),
        (["*", "![^x].py"], "a.py", False),
        (["."], "a", False),
    ],
)
def test_a_file_is_ignored_only_if_docker_surely_ignores_it(patterns, path, expected):
    assert is_ignored(path, patterns) == expected


def test_services_with_the_same_build_or_its_image_share_one_build():
    stack = """
services:
  web: {build: ../src, image: "backend:latest"}
  worker: {build: {context: ../src/}, pull_policy: build}
  migrate: {image: docker.io/library/backend}
  cron: {image: shop-worker}
  older: {image: "backend:1"}
"""
    found = images({"shop/stack.yaml": stack})
    assert found.pop("older") == "backend:1"
    (shared,) = set(found.values())
    assert is_built_name(shared)


@pytest.mark.parametrize(
    ("files", "code", "words"),
    [
        (web("secrets: [token]"), "build.secret.bad", "build.secrets"),
        (web("secrets: 1"), "build.key.unsupported", "build.secrets"),
        (web("secrets: [{source: token, mode: 0400}]"), "build.key.unsupported", "RUN --mount"),
        (web("network: host"), "build.key.unsupported", "build.network"),
        (web("dockerfile: /etc/passwd"), "build.key.unsupported", "build.dockerfile"),
        ({"shop/stack.yaml": "services: {web: {build: 'https://git.test/a.git'}}"}, "build.key.unsupported", "build.context"),
        ({"shop/stack.yaml": "services: {web: {build: ../..}}"}, "spec.file.escapes", "outside the repository"),
        (web("dockerfile: Other"), "build.context.missing", "src/Other"),
        (
            {"shop/stack.yaml": AMBIGUOUS},
            "build.image.ambiguous",
            "shop_c",
        ),
    ],
)
def test_a_build_that_cannot_run_is_refused_by_name_only_if_builds_are_on(files, code, words):
    (problem,) = read(files).all_errors
    assert problem.code == code
    assert words in problem.message
    assert problem.position.file == "shop/stack.yaml"
    off = read(files | {".stackd.yaml": "{build: true, dialect: compose, stacks: {shop: {build: false}}}"})
    assert not off.all_errors
    assert not off.stacks[0].recipes


def test_an_unsupported_key_skips_only_its_stack():
    files = {".stackd.yaml": "{build: true, on_error: skip-stack}", "blog/stack.yaml": "services: {web: {image: a}}"}
    found = read(files | web("ssh: [default]"))
    assert [stack.spec.name for stack in found.stacks] == ["blog"]
    assert [stack.name for stack in found.broken] == ["shop"]


@pytest.mark.parametrize("dialect", ["swarm", "compose"])
def test_nothing_warns_of_a_build_section_that_is_built(dialect):
    (stack,) = read({".stackd.yaml": f"{{build: true, dialect: {dialect}}}"}).stacks
    assert not stack.warnings


def test_an_argument_without_a_value_comes_from_the_stacks_env_file_and_never_from_the_daemon():
    (stack,) = read(web("args: [OWN, HOME]") | {"shop/.env": "OWN=1"}, StackReader({"HOME": "/root"})).stacks
    assert [recipe.args for recipe in stack.recipes.values()] == [(("OWN", "1"),)]


@pytest.mark.parametrize("files", [web("args: {A: '${KEY:-}'}"), web("args: [A]") | {"shop/.env": "A=${KEY}"}])
def test_a_variable_of_the_daemon_is_refused_in_a_build_but_works_beside_it(files):
    assert [problem.code for problem in read(files, StackReader({"KEY": "x"})).all_errors] == ["build.variable.daemon"]
    beside = {"shop/stack.yaml": "services: {web: {build: ../src, environment: {A: '${KEY}'}}}"}
    assert images(beside, StackReader({"KEY": "x"}))


@pytest.mark.parametrize("build", ["args: [TOKEN]", "args: {A: 'x${TOKEN}'}", "labels: {a: '${TOKEN}'}"])
def test_an_encrypted_variable_never_reaches_a_build(build):
    files = {".stackd.yaml": "{build: true, on_error: stop}", "shop/.env.enc": ENCRYPTED}
    assert [problem.code for problem in read(files | web(build)).all_errors] == ["spec.variable.encrypted"]


def test_a_directory_source_refuses_to_build(tmp_path):
    for path, text in FILES.items():
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(text)
    assert [problem.code for problem in StackReader({}).read(DirectoryTree(tmp_path), "ops").all_errors] == [
        "build.source.directory"
    ]
