"""Tests of YAML parsing: supported features, error positions and resource limits."""

from __future__ import annotations

import time

import pytest

from stackd.base.errors import Problem
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.load import MAX_BYTES, parse
from stackd.spec.yaml.scalars import resolve
from tests.support.builders.spec import EVERY_KEY, a_service, load, plain, problem_of, problems_of, service_file

pytestmark = pytest.mark.slow


def tree_of(text: str) -> object:
    problems = Problems()
    root = parse(text.encode(), "file", problems)
    problems.raise_errors()
    return plain(root)


def place(problem: Problem) -> tuple[int, int]:
    assert problem.position is not None
    return problem.position.line, problem.position.column


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("", None), ("~", None), ("null", None), ("Null", None), ("true", True), ("False", False), ("TRUE", True),
        ("yes", "yes"), ("on", "on"), ("no", "no"), ("y", "y"), ("tRue", "tRue"), ("none", "none"),
        ("0", 0), ("-7", -7), ("+7", 7), ("0555", 365), ("0o555", 365), ("-010", -8), ("0x1F", 31), ("0b101", 5),
        ("1_000", 1000), ("08", 8.0), ("1.5", 1.5), (".5", 0.5), ("1.", 1.0), ("1e3", 1000.0), ("-1.5E-2", -0.015),
        ("22:22", "22:22"), ("1:30:00", "1:30:00"), ("2024-01-02", "2024-01-02"), ("1.2.3", "1.2.3"), ("0x", "0x"),
        ("-", "-"), ("+", "+"), (".", "."), ("e3", "e3"), ("0o9", "0o9"), ("12ab", "12ab"), ("1 000", "1 000"),
        ("18446744073709551615", 2**64 - 1), ("18446744073709551616", 2.0**64), (".inf", float("inf")),
        ("-.Inf", float("-inf")), ("9" * 5000, float("inf")),
    ],
)  # fmt: skip
def test_plain_yaml_scalars_are_resolved_like_the_docker_cli(text: str, value: object) -> None:
    resolved = resolve(text)
    assert resolved == value
    assert type(resolved) is type(value)


def test_quoted_scalars_are_strings_and_standard_yaml_tags_apply() -> None:
    text = "a: '1'\nb: \"true\"\nc: !!str 2\nd: !!int '3'\ne: !!float 4\nf: ! 5\ng: |\n  6\nh: !!bool 'true'\ni: !!null ''\n"
    assert tree_of(text) == {"a": "1", "b": "true", "c": "2", "d": 3, "e": 4.0, "f": "5", "g": "6\n", "h": True, "i": None}


def test_reset_tag_is_not_applied_to_a_later_yaml_node_that_reuses_a_python_object_id() -> None:
    """The parser drops nodes tagged `!reset`. A later node that reuses the same `id` must not be treated as tagged."""
    taken = "{gone: !reset {a: {b: 1}, c: [1, 2]}, a: !reset [1], b: !reset 1}"
    tree = tree_of(
        "".join(f"m{number}: {taken}\nkept{number}: {{a: {{b: word}}, c: 4, d: [a, b], e: 1}}\n" for number in range(2000))
    )
    kept = {"a": {"b": "word"}, "c": 4, "d": ["a", "b"], "e": 1}
    assert isinstance(tree, dict)
    assert [name for name, value in tree.items() if name.startswith("kept") and value != kept] == []


def test_yaml_merge_key_fills_missing_keys_and_earlier_mappings_win() -> None:
    text = """
x-a: &a {one: 1, two: 1}
x-b: &b {two: 2, three: 2}
x-c: {<<: [*a, *b], three: 3}
x-d:
  one: 4
  <<: *b
"""
    tree = tree_of(text)
    assert isinstance(tree, dict)
    assert tree["x-c"] == {"one": 1, "two": 1, "three": 3}
    assert tree["x-d"] == {"one": 4, "two": 2, "three": 2}


def test_quoted_yaml_merge_key_is_an_ordinary_key() -> None:
    assert tree_of('a: {"<<": 1}') == {"a": {"<<": 1}}


def test_unquoted_colons_are_allowed_in_flow_collections() -> None:
    service = a_service("healthcheck: {test: [CMD, curl, http://localhost:80/x]}\nports: [8080:80, 53:53/udp]")
    assert service.task.container.healthcheck is not None
    assert service.task.container.healthcheck.test == ("CMD", "curl", "http://localhost:80/x")
    assert [port.published for port in service.task.ports] == [53, 8080]


def test_stack_file_may_be_json_with_a_bom_or_use_crlf() -> None:
    assert load(b'\xef\xbb\xbf{"services":{"web":{"image":"nginx"}}}').spec.services[0].name == "web"
    assert load(EVERY_KEY.replace("\n", "\r\n")).spec == load(EVERY_KEY).spec


@pytest.mark.parametrize(
    ("text", "code", "where", "message"),
    [
        ("services:\n\tweb: 1\n", "spec.yaml.tab", (2, 1), "tabs are not allowed for indentation"),
        ("services:\n  web:\n  \timage: x\n", "spec.yaml.tab", (3, 3), "tabs are not allowed for indentation"),
        ("services: {a: 1\n", "spec.yaml.syntax", (1, 16), "unclosed bracket or missing comma"),
        ("name: a: b\n", "spec.yaml.syntax", (1, 8), 'unexpected ": "'),
        ("name: 'a\n", "spec.yaml.syntax", (1, 7), "unterminated quoted string"),
        ("name: @a\n", "spec.yaml.syntax", (1, 7), "a value cannot start with this character"),
        ("a:\n  image:x\n  b: 1\n", "spec.yaml.syntax", (2, 3), 'missing space after "image:"'),
        ("a: {b: 1\n} c: {d: 1}\n", "spec.yaml.syntax", (2, 3), "this line does not continue the mapping above"),
        ("- a\nb: 1\n", "spec.yaml.syntax", (2, 1), "expected an item of the list above"),
        ("", "spec.yaml.empty", (1, 1), "the file is empty"),
        ("# nothing\n", "spec.yaml.empty", (1, 1), "the file is empty"),
        ("a: 1\n---\nb: 1\n", "spec.yaml.documents", (2, 1), "must contain only one YAML document"),
        ("a: *b\n", "spec.yaml.alias", (1, 4), 'undefined anchor "b"'),
        ("a: &a\n  b: *a\n", "spec.yaml.alias", (2, 6), '"a" contains an alias to itself'),
    ],
)  # fmt: skip
def test_fatal_yaml_error_stops_parsing_and_reports_its_position(
    text: str, code: str, where: tuple[int, int], message: str
) -> None:
    problem = problem_of(text)
    assert (problem.code, place(problem)) == (code, where)
    assert message in problem.message


@pytest.mark.parametrize(
    ("settings", "code", "where", "message"),
    [
        ("user: a\nuser: b", "spec.yaml.duplicate", (5, 5), 'duplicate key "user"'),
        ("labels: {1: a}", "spec.yaml.key", (4, 14), "a key must be a string, not the number 1"),
        ("labels: {true: a}", "spec.yaml.key", (4, 14), "a key must be a string, not true"),
        ("labels: {[a]: b}", "spec.yaml.key", (4, 14), "a key must be a string, not a list"),
        ("user: !name a", "spec.yaml.tag", (4, 11), 'unsupported YAML tag "!name"'),
        ("user: !!binary a", "spec.yaml.tag", (4, 11), 'unsupported YAML tag "!!binary"'),
        ("dns_search: [!reset a]", "spec.yaml.tag", (4, 18), '"!reset" is not allowed here'),
        ("labels: {<<: a}", "spec.yaml.merge", (4, 18), '<< requires a mapping or a list of mappings, not the string "a"'),
        ('user: "a\\0b"', "spec.yaml.character", (4, 11), "NUL bytes are not allowed in a stack file"),
    ],
)
def test_recoverable_yaml_errors_are_collected_with_other_errors(
    settings: str, code: str, where: tuple[int, int], message: str
) -> None:
    found = problems_of(service_file(settings + "\nimagine: x"))
    assert [problem.code for problem in found if problem.code != code] == ["spec.key.unknown"]
    problem = next(problem for problem in found if problem.code == code)
    assert place(problem) == where
    assert message in problem.message


@pytest.mark.parametrize(
    ("data", "code", "where"),
    [
        (b"a: 1\nb: \xc3(\n", "spec.yaml.encoding", (2, 4)),
        ("a: 1\n".encode("utf-16") + b"b", "spec.yaml.encoding", (2, 1)),
        (b"a: 1\nbc: \x01\n", "spec.yaml.character", (2, 5)),
        ("é: \x7f\n".encode(), "spec.yaml.character", (1, 4)),
    ],
)
def test_invalid_bytes_and_control_characters_are_rejected_with_position(
    data: bytes, code: str, where: tuple[int, int]
) -> None:
    problem = problem_of(data)
    assert (problem.code, place(problem)) == (code, where)


# Limits


def test_oversized_stack_file_is_rejected_before_parsing() -> None:
    data = b"a: [" + b"b, " * MAX_BYTES
    start = time.process_time()
    problem = problem_of(data)
    assert time.process_time() - start < 0.05
    assert problem.code == "spec.limit.size"


@pytest.mark.parametrize("opening", ["[", "{a: ", "[{a: ", "? ", "- "])
def test_deeply_nested_yaml_is_rejected_without_recursion(opening: str) -> None:
    assert problem_of(opening * 50_000).code == "spec.limit.depth"


def test_nesting_through_aliases_counts_toward_the_depth_limit() -> None:
    text = "a0: &a0 []\n" + "".join(f"a{n}: &a{n} [*a{n - 1}]\n" for n in range(1, 100))
    assert problem_of(text).code == "spec.limit.depth"


def test_yaml_alias_bomb_is_rejected_before_expansion() -> None:
    text = "x-a0: &a0 [x]\n" + "".join(f"x-a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 20))
    assert problem_of(text).code == "spec.limit.values"


def test_yaml_merge_key_bomb_is_rejected() -> None:
    text = "x-a0: &a0 {k: x}\n" + "".join(f"x-a{n}: &a{n} {{<<: [{', '.join([f'*a{n - 1}'] * 9)}]}}\n" for n in range(1, 20))
    assert problem_of(text).code == "spec.limit.values"


def test_yaml_aliases_of_a_long_string_count_by_length_toward_the_expansion_limit() -> None:
    services = "\n".join(f"  s{n}: {{image: x, command: *a}}" for n in range(1000))
    assert problem_of(f"x-a: &a {'a' * 100_000}\nservices:\n{services}\n").code == "spec.limit.values"


def test_very_long_yaml_key_is_rejected() -> None:
    problem = problem_of(service_file(f"labels:\n  ? {'k' * 5000}\n  : x"))
    assert (problem.code, problem.message) == ("spec.yaml.key", "a key is longer than 1024 characters")


def test_stack_file_loads_fast_enough_to_run_on_every_save() -> None:
    services = "".join(
        f"  s{n}:\n    image: nginx:1.{n}\n    environment: {{A: '{n}', B: x}}\n    deploy: {{replicas: 2}}\n"
        for n in range(300)
    )
    load(EVERY_KEY)
    start = time.process_time()
    load(EVERY_KEY)
    small = time.process_time() - start
    load(f"name: x\nservices:\n{services}")
    assert small < 0.05
    assert time.process_time() - start < 1
