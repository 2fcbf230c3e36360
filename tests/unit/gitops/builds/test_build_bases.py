"""Tests of the builds that use another service's image, and of the short forms of a `build` section."""

import pytest

from stackd.gitops.reader import StackReader
from stackd.spec.builds.recipe import unbuilt_inputs
from tests.support.builders.planned_source import text_tree

FILES = {".stackd.yaml": "build: true", "shop/base/Dockerfile": "FROM scratch", "shop/web/Dockerfile": "FROM shop-base"}
PAIR = "base: {build: base}, web: {build: web}"


def read(services, files=(), environment=()):
    files = FILES | {"shop/stack.yaml": f"services: {{{services}}}"} | dict(files)
    return StackReader(dict(environment)).read(text_tree(files), "ops")


def build_of_web(services, files=()):
    found = read(services, files)
    assert not found.all_errors
    (stack,) = found.stacks
    inputs = unbuilt_inputs(stack.spec.services[-1].task.container.image)
    return inputs, stack.recipes.get(inputs)


@pytest.mark.parametrize(
    ("services", "dockerfile"),
    [
        (PAIR, "FROM shop-base"),
        (PAIR, "ARG B=docker.io/library/shop-base:latest\nFROM $B"),
        (PAIR, "FROM scratch\nCOPY --from=shop-base / /"),
        ("base: {build: base, image: 'a.test/lib:1'}, web: {build: web}", "FROM a.test/lib:1"),
        ("base: {build: base, profiles: [build]}, web: {build: web}", "FROM shop-base"),
        ("base: {build: base}, web: {build: {context: web, additional_contexts: {lib: 'service:base'}}}", "FROM lib"),
        ("base: {build: base}, web: {build: {context: web, additional_contexts: ['lib=service:base']}}", "FROM lib"),
    ],
)
def test_a_change_of_the_base_is_a_change_of_the_build(services, dockerfile):
    files = {"shop/web/Dockerfile": dockerfile}
    inputs, recipe = build_of_web(services, files)
    assert [base.service for base in recipe.bases] == ["base"]
    assert build_of_web(services, files | {"shop/base/code": "2"})[0] != inputs


@pytest.mark.parametrize(
    ("services", "dockerfile"),
    [
        (PAIR, "FROM shop-base:1"),
        (PAIR, "FROM scratch AS shop-base\nFROM shop-base"),
        (PAIR, "FROM shop-base AS unused\nFROM scratch"),
        ("other: {build: ./web/, image: nginx}, web: {build: web, image: nginx}", "FROM nginx"),
        ("tool: {build: {context: absent, ssh: [a]}, profiles: [x]}, web: {build: web}", "FROM nginx"),
    ],
)
def test_a_name_that_means_something_else_is_left_alone(services, dockerfile):
    assert build_of_web(services, {"shop/web/Dockerfile": dockerfile})[1].bases == ()


@pytest.mark.parametrize(
    ("services", "files", "words"),
    [
        ("web: {build: {context: web, additional_contexts: {shop-base: 'service:web'}}}", {}, "web -> web"),
        ("base: {build: absent}, web: {build: web}", {}, "shop/absent"),
        ("web: {build: {context: web, additional_contexts: {a: 'service:db'}}}", {}, '"db", which is no service'),
        ("web: {build: {context: web, additional_contexts: {a: /etc}}}", {}, "can only name other services"),
        ("web: {build: {context: web, pull: sometimes}}", {}, "build.pull"),
    ],
)
def test_what_cannot_be_built_is_refused_by_name_only_if_builds_are_on(services, files, words):
    (problem,) = read(services, files).all_errors
    assert words in problem.message
    assert not read(services, files | {".stackd.yaml": "dialect: compose"}).all_errors


def test_the_build_of_an_inactive_service_gets_no_variable_of_the_daemon():
    services = "base: {build: {context: base, args: {A: '${KEY:-none}'}}, profiles: [x]}, web: {build: web}"
    (stack,) = read(services, environment={"KEY": "swordfish"}).stacks
    assert [recipe.args for recipe in stack.recipes.values()] == [(("A", "none"),), ()]


@pytest.mark.parametrize(
    ("section", "field", "value"),
    [
        ("{}", "dockerfile", "shop/dockerfile"),
        ("{pull: true}", "pull", True),
        ("{no_cache: false}", "no_cache", False),
        ("{no_cache: 'true'}", "no_cache", True),
        ("{platforms: [linux/arm64]}", "platform", "linux/arm64"),
        ("{platforms: [linux/arm64, linux/amd64]}", "platform", ""),
    ],
)
def test_harmless_forms_are_honoured(section, field, value):
    _, recipe = build_of_web(f"web: {{build: {section}}}", {"shop/dockerfile": "FROM scratch"})
    assert getattr(recipe, field) == value


def test_an_empty_section_beside_an_image_still_builds_nothing():
    assert build_of_web("web: {build: {}, image: nginx}") == ("", None)


@pytest.mark.parametrize(
    ("services", "files", "words"),
    [
        (PAIR, {"shop/base/Dockerfile": "FROM shop-web"}, "base -> web -> base"),
        (PAIR + ", twin: {build: {context: base, target: t}, image: shop-base}", {}, "base and twin build differently"),
        ("base: {build: {context: base, network: host}, profiles: [x]}, web: {build: web}", {}, "build.network"),
        ("base: {build: absent, profiles: [x]}, web: {build: web}", {}, "shop/absent"),
    ],
)
def test_names_that_cannot_be_followed_are_left_to_docker_with_a_warning(services, files, words):
    assert build_of_web(services, files) == build_of_web("web: {build: web}")
    (warning,) = read(services, files).warnings
    assert warning.code == "build.base.bad"
    assert words in warning.message
