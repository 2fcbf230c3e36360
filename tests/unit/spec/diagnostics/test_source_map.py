"""Tests of the source map and of problem formatting."""

from __future__ import annotations

import pytest

from stackd.base.errors import Position, Problem
from stackd.spec.diagnostics.report import format_problem, format_problems, problem_record
from stackd.spec.diagnostics.source_map import SourceMap
from tests.support.builders.spec import EVERY_KEY, load, problem_of, problems_of

TEXT = """\
x-base: &base
  image: nginx:1.25
services:
  web:
    <<: *base
    labels:
      com.example.tier: front
      com: other
    deploy:
      replicas: 3
    ports: ["80", "81"]
"""


@pytest.fixture
def sources() -> SourceMap:
    return load(TEXT).sources


@pytest.mark.parametrize(
    ("path", "place"),
    [
        ("services", (3, 1)),
        ("services.web", (4, 3)),
        ("services.web.image", (2, 10)),
        ("services.web.deploy.replicas", (10, 17)),
        ("services.web.ports.1", (11, 19)),
        ("services.web.labels.com.example.tier", (7, 25)),
        ("services.web.labels.com", (8, 12)),
        ("services.web.deploy.update_config.order", (9, 5)),
        ("services.web.user", (4, 3)),
        ("services.web.ports.7", (11, 5)),
    ],
)
def test_key_path_is_located_at_its_value_in_the_stack_file_or_at_its_nearest_ancestor(
    sources: SourceMap, path: str, place: tuple[int, int]
) -> None:
    position = sources.position(path)
    assert position is not None
    assert (position.file, position.line, position.column) == ("shop/stack.yaml", *place)


def test_mounts_and_devices_are_located_in_the_stack_file_by_their_container_path() -> None:
    sources = load("""\
services:
  web:
    image: nginx
    volumes:
      - /data:/srv
      - cache:/data/:ro
      - {type: bind, source: /etc, target: /data/etc.d}
      - /anonymous
    devices: ["/dev/null:rw", "/dev/zero:/dev/one"]
volumes:
  cache:
""").sources
    targets = ("volumes./srv", "volumes./data", "volumes./data/etc.d", "volumes./anonymous", "volumes./etc")
    assert [sources.position(f"services.web.{path}").line for path in targets] == [5, 6, 7, 8, 4]
    devices = [sources.position(f"services.web.devices.{path}").column for path in ("/dev/null", "/dev/one")]
    assert devices == [15, 31]


def test_key_path_that_is_not_in_the_stack_file_has_no_position(sources: SourceMap) -> None:
    assert sources.position("volumes.data") is None
    assert sources.position("") is None


@pytest.mark.parametrize(
    ("path", "place"),
    [
        ("services.web.deploy.replicas", (10, 7)),
        ("services.web.image", (2, 3)),
        ("services.web.labels.com.example.tier", (7, 7)),
        ("services.web.ports.1", (11, 19)),
        ("services.web.user", (4, 3)),
    ],
)
def test_key_itself_can_be_located_in_the_stack_file_instead_of_its_value(
    sources: SourceMap, path: str, place: tuple[int, int]
) -> None:
    position = sources.key(path)
    assert position is not None
    assert (position.line, position.column) == place


def test_position_includes_the_source_line_and_underline_length(sources: SourceMap) -> None:
    position = sources.position("services.web.labels.com.example.tier")
    assert position == Position("shop/stack.yaml", 7, 25, 5, "      com.example.tier: front")


def test_anchored_and_top_level_values_are_located_in_a_large_stack_file() -> None:
    sources = load(EVERY_KEY).sources
    assert str(sources.position("services.web.stop_grace_period")) == "shop/stack.yaml:4:22"
    assert str(sources.position("configs.site.file")) == "shop/stack.yaml:71:16"


# Reports


def test_formatted_problem_shows_the_source_line_and_hint() -> None:
    problem = problem_of("services:\n  web:\n    image: nginx\n    deploy:\n      replcas: 3\n")
    assert format_problem(problem) == (
        'shop/stack.yaml:5:7: error[spec.key.unknown]: unknown key "replcas" under services.web.deploy\n'
        "   5 |       replcas: 3\n"
        '     |       ^^^^^^^  did you mean "replicas"?'
    )


def test_formatted_report_includes_every_stack_file_error() -> None:
    found = problems_of("services: {a: {}, b: {}}")
    assert format_problems(found).count("spec.image.missing") == 2
    assert format_problems([]) == ""


def test_file_level_problem_is_formatted_without_a_source_line() -> None:
    problem = Problem("spec.limit.size", "too large", Position("a.yaml"), "split it")
    assert format_problem(problem) == "a.yaml: error[spec.limit.size]: too large\n     = split it"


def test_problem_without_position_or_hint_is_formatted_as_one_line() -> None:
    assert format_problem(Problem("spec.more", "3 more", severity="warning")) == "warning[spec.more]: 3 more"


def test_underline_stays_aligned_with_tabs_and_wide_characters() -> None:
    tabbed = Problem("c", "m", Position("f", 1, 4, 2, "\ta\tbc"))
    assert format_problem(tabbed).splitlines()[-1] == "     | \t \t^^"
    wide = Problem("c", "m", Position("f", 1, 3, 1, "日本x"))
    assert format_problem(wide).splitlines()[-1] == "     |     ^"


def test_long_source_line_is_cropped_around_the_error() -> None:
    text = "a" * 200 + "XYZ" + "b" * 200
    lines = format_problem(Problem("c", "m", Position("f", 9, 201, 3, text))).splitlines()
    assert len(lines[1]) < 140
    marked = lines[1][lines[2].index("^") : lines[2].rindex("^") + 1]
    assert marked == "XYZ"


def test_json_form_of_a_stack_file_error_includes_all_fields_even_if_empty() -> None:
    assert problem_record(Problem("c", "m")) == {
        "file": "",
        "line": 0,
        "column": 0,
        "length": 1,
        "severity": "error",
        "code": "c",
        "message": "m",
        "hint": "",
        "text": "",
    }
