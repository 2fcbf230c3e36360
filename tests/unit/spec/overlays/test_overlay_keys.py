"""Tests of `x-stackd.omit` and `x-stackd.env_overrides`, with which an overlay adapts a laptop's Compose file."""

import pytest

from stackd.base.errors import SpecErrors
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.named_environment import NamedEnvironment

OVERRIDES = 'x-stackd: {env_overrides: {.env: ".env.${STACKD_ENVIRONMENT}"}}\n'


def load(base, overlay="", top="", files=None):
    tree = DictFiles({path: text.encode() for path, text in (files or {}).items()}, directory="/shop")
    context = LoadContext("compose.yaml", "shop", tree, {}, dialect="compose", named_environment=NamedEnvironment("live"))
    upper = FileText(f"{top}services: {{web: {{{overlay}}}}}".encode(), "overlay.yaml")
    return load_stack(f"services: {{web: {{image: web:1, {base}}}}}\nvolumes: {{src: {{}}}}".encode(), context, [upper])


def task_of(stack):
    return stack.spec.services[0].task


def test_only_the_listed_entries_are_omitted():
    stack = load(
        'ports: ["80:8000", "25:25"], volumes: ["./src/:/app", /app/node_modules, "src:/later"]',
        'x-stackd: {omit: {ports: [8000], volumes: ["./src:/app", /app/node_modules]}}',
    )
    assert [port.target for port in task_of(stack).ports] == [25]
    assert [mount.target for mount in task_of(stack).container.mounts] == ["/later"]


@pytest.mark.parametrize(("omitted", "stops"), [("8080", True), ("80", False), ("80, 8080", False), ("25", False)])
def test_omitting_a_port_by_its_number_on_the_node_is_a_hazard(omitted, stops):
    stack = load('ports: ["8080:80"]', f"x-stackd: {{omit: {{ports: [{omitted}]}}}}")
    assert [hazard.choices[0] for hazard in stack.hazards] == ["to leave it out, write 80"] * stops


def test_another_mount_at_an_omitted_target_stays():
    stack = load('volumes: ["src:/app"]', 'x-stackd: {omit: {volumes: ["./src:/app"]}}')
    assert len(task_of(stack).container.mounts) == 1
    assert "spec.omit.unused" in [warning.code for warning in stack.warnings]


def test_later_volume_that_the_overlay_hides_gets_a_warning():
    stack = load('volumes: [".:/app", "src:/app/up"]', 'volumes: ["./up:/app/up"], x-stackd: {omit: {volumes: [".:/app"]}}')
    assert any("hides the mount src:/app/up" in warning.message for warning in stack.warnings)


@pytest.mark.parametrize(("tracked", "expected"), [({}, {"A=live"}), ({".env": "A=dev\nB=dev"}, {"A=live", "B=dev"})])
def test_override_beats_or_replaces_the_env_file(tracked, expected):
    stack = load("env_file: ./.env", top=OVERRIDES, files={".env.live": "A=live"} | tracked)
    assert set(task_of(stack).container.env) == expected
    assert "environment.shared" not in [warning.code for warning in stack.warnings]


def test_missing_override_of_a_missing_file_is_named():
    with pytest.raises(SpecErrors) as raised:
        load("env_file: .env", top=OVERRIDES)
    assert ".env.live" in raised.value.problems[0].message


@pytest.mark.parametrize(("top", "expected"), [("x-stackd: {env_overrides: {}}\n", "HOST=db"), ("", "HOST=localhost")])
def test_environment_beats_a_later_env_file_only_with_the_key(top, expected):
    stack = load("environment: {HOST: db}", "env_file: .env", top, {".env": "HOST=localhost"})
    assert task_of(stack).container.env == (expected,)
