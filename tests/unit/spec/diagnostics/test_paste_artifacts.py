"""Tests of the errors for stack files pasted from web pages, chats and word processors."""

from __future__ import annotations

import pytest

from stackd.base.errors import Position
from tests.support.builders.spec import load, problem_of, problems_of, service_file

FILE = "services:\n  web:\n    image: nginx:1.27\n"


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        (f"```yaml\n{FILE}```\n", 1, "a Markdown code fence"),
        (f"{FILE}```\n", 4, "a Markdown code fence"),
        (f"~~~\n{FILE}~~~\n", 1, "a Markdown code fence"),
        (
            "services:\n  web:\n<<<<<<< HEAD\n    image: a\n=======\n    image: b\n>>>>>>> x\n",
            3,
            "a git merge conflict marker",
        ),
        ("--- a/x\n+++ b/x\n@@ -1 +1 @@\n-a: 1\n+a: 2\n", 3, "part of a patch"),
        ("<!DOCTYPE html>\n<html></html>\n", 1, "HTML markup"),
        (FILE.replace("  ", "&nbsp;&nbsp;"), 2, "HTML-escaped"),
        (f"cat > stack.yaml <<EOF\n{FILE}EOF\n", 1, "a shell command"),
        ("> services:\n>   web:\n", 1, "quoted from an email"),
        ("1: services:\n2:   web:\n", 1, "prefixed with its line number"),
    ],
)
def test_pasted_non_yaml_line_is_identified_in_the_error(text: str, line: int, message: str) -> None:
    problem = problem_of(text)
    assert problem.code == "spec.yaml.syntax"
    assert message in problem.message
    assert problem.position is not None
    assert problem.position.line == line


def test_code_fence_inside_a_block_scalar_is_not_reported_as_pasted() -> None:
    text = FILE + "    labels:\n      help: |\n        ```\n        a\n        ```\n    user: @a\n"
    assert "a value cannot start with this character" in problem_of(text).message


@pytest.mark.parametrize(
    ("old", "new", "line", "hint"),
    [
        ("web:", "web:\u00a0", 2, 'a no-break space (U+00A0) after "web:": replace it with a regular space'),
        ("image: ", "image:\u00a0", 3, '(U+00A0) after "image:"'),
        ("    image", "\u3000\u3000image", 3, "an ideographic space (U+3000) at the start"),
        ("image:", "image\uff1a", 3, "a fullwidth colon (U+FF1A)"),
        ("image", "im\u0430ge", 3, "a cyrillic small letter a (U+0430)"),
        ("1.27", "1.27\u200b", 3, 'a zero width space (U+200B) after "nginx:1.27": remove it'),
        ("nginx:1.27", "\u201cnginx:1.27\u201d", 3, 'a left double quotation mark (U+201C) at the start: replace it with "'),
        ("nginx:1.27", 'a\n    ports:\n      \u2013 "80:80"', 5, "an en dash (U+2013) at the start: replace it with -"),
    ],
)
def test_lookalike_character_in_yaml_syntax_is_named_in_the_hint(old: str, new: str, line: int, hint: str) -> None:
    found = [problem for problem in problems_of(FILE.replace(old, new)) if hint in (problem.hint or "")]
    assert [problem.position and problem.position.line for problem in found] == [line]


@pytest.mark.parametrize("value", ["\u201cWeb shop\u201d", "shop\u200b", "shop\u00a0", "serve \u2013p 80"])
def test_lookalike_character_in_a_value_causes_a_warning(value: str) -> None:
    (warning,) = load(service_file(f"environment: {{NAME: {value}}}")).warnings
    assert warning.code == "spec.text.lookalike"


@pytest.mark.parametrize(
    "value",
    [
        "l\u2019été\u00a0!",
        "Web \u2013 shop",
        "He said \u201chi\u201d to all",
        '"a\\u200b"',
        "\U0001f468\u200d\U0001f469",
        "\u05d0\u200f",
    ],
)
def test_intentional_unicode_in_a_value_causes_no_warning(value: str) -> None:
    assert load(service_file(f"environment: {{NAME: {value}}}")).warnings == ()


@pytest.mark.parametrize(("key", "meant"), [("Services", "services"), ("SERVICES", "services")])
def test_capitalized_key_gets_a_lower_case_suggestion(key: str, meant: str) -> None:
    assert problem_of(FILE.replace("services", key)).hint == f'did you mean "{meant}"?'


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('A="b c"', "the quotes become part of the value of A"),
        ("A='b' # note", "the quotes become part of the value of A"),
        ("A=b # note", "the comment becomes part of the value of A"),
        ("A=b ", "the surrounding spaces become part of the value of A"),
        ("A=${B:-c}", "${...} is not interpolated in the value of A"),
        ("A:b", "the line has no =, so it sets nothing"),
        ("A=b#c", None),
        ('A={"b": "c"}', None),
        ("HOME", None),
    ],
)
def test_env_file_warns_about_literal_quotes_and_comments_without_showing_the_value(line: str, message: str | None) -> None:
    text = service_file("env_file: app.env")
    found = load(text, files={"app.env": f"X=1\n{line}\n".encode()}).warnings
    assert [warning.message for warning in found] == ([message] if message else [])
    assert [warning.position for warning in found] == ([Position("shop/app.env", 2, 1)] if message else [])


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        (service_file("environment: [{A: b}]"), "write KEY=VALUE, or remove the dashes"),
        (service_file("environment: A:b"), "add a space after the colon: A: b"),
        (service_file("hostname: {{.Task.Slot}}"), "put the template in quotes"),
        (service_file("healthcheck: {test: a, interval: 30 s}"), 'remove the spaces: "30s"'),
        (service_file("shm_size: 1,5g"), 'use a decimal point: "1.5g"'),
        ("web:\n  image: nginx\n", "this looks like a service: indent it under services"),
        ("kind: Service\n", "this looks like a Kubernetes manifest; stack files use the Compose format"),
        (f"// the shop\n{FILE}", "start comments with #"),
    ],
)
def test_common_stack_file_mistakes_get_specific_hints(text: str, hint: str) -> None:
    assert hint in {problem.hint for problem in problems_of(text)}


def test_typographic_quotes_in_a_command_cause_a_warning() -> None:
    (warning,) = load(service_file("command: echo \u201chi\u201d there")).warnings
    assert warning.code == "spec.text.lookalike"
