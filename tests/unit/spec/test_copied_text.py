"""Stack files that were copied from pages, chats and word processors: the message names what came along."""

from __future__ import annotations

import pytest

from stackd.base.errors import Position
from tests.support.builders.spec import load, problem_of, problems_of, service_file

FILE = "services:\n  web:\n    image: nginx:1.27\n"


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        (f"```yaml\n{FILE}```\n", 1, "the fence of a code block"),
        (f"{FILE}```\n", 4, "the fence of a code block"),
        (f"~~~\n{FILE}~~~\n", 1, "the fence of a code block"),
        (
            "services:\n  web:\n<<<<<<< HEAD\n    image: a\n=======\n    image: b\n>>>>>>> x\n",
            3,
            "a merge that git couldn't finish",
        ),
        ("--- a/x\n+++ b/x\n@@ -1 +1 @@\n-a: 1\n+a: 2\n", 3, "a line of a patch"),
        ("<!DOCTYPE html>\n<html></html>\n", 1, "a line of a web page"),
        (FILE.replace("  ", "&nbsp;&nbsp;"), 2, "signs as web pages write them"),
        (f"cat > stack.yaml <<EOF\n{FILE}EOF\n", 1, "a line for a shell"),
        ("> services:\n>   web:\n", 1, "a quoted line of a mail"),
        ("1: services:\n2:   web:\n", 1, "it is numbered"),
    ],
)
def test_a_line_that_is_no_yaml_is_named_for_what_it_is(text: str, line: int, message: str) -> None:
    problem = problem_of(text)
    assert problem.code == "spec.yaml.syntax"
    assert message in problem.message
    assert problem.position is not None
    assert problem.position.line == line


def test_a_fence_within_a_text_is_no_mistake() -> None:
    text = FILE + "    labels:\n      help: |\n        ```\n        a\n        ```\n    user: @a\n"
    assert "no value begins so" in problem_of(text).message


@pytest.mark.parametrize(
    ("old", "new", "line", "hint"),
    [
        ("web:", "web:\u00a0", 2, 'a no-break space (U+00A0) stands behind "web:": type a normal blank'),
        ("image: ", "image:\u00a0", 3, 'stands behind "image:"'),
        ("    image", "\u3000\u3000image", 3, "an ideographic space (U+3000) stands at the beginning"),
        ("image:", "image\uff1a", 3, "a fullwidth colon (U+FF1A)"),
        ("image", "im\u0430ge", 3, "a cyrillic small letter a (U+0430)"),
        ("1.27", "1.27\u200b", 3, 'a zero width space (U+200B) stands behind "nginx:1.27": remove it'),
        ("nginx:1.27", "\u201cnginx:1.27\u201d", 3, 'a left double quotation mark (U+201C) stands at the beginning: type "'),
        ("nginx:1.27", 'a\n    ports:\n      \u2013 "80:80"', 5, "an en dash (U+2013) stands at the beginning: type -"),
    ],
)
def test_a_character_that_only_looks_right_is_named(old: str, new: str, line: int, hint: str) -> None:
    found = [problem for problem in problems_of(FILE.replace(old, new)) if hint in (problem.hint or "")]
    assert [problem.position and problem.position.line for problem in found] == [line]


@pytest.mark.parametrize("value", ["\u201cWeb shop\u201d", "shop\u200b", "shop\u00a0", "serve \u2013p 80"])
def test_a_value_that_keeps_such_a_character_is_warned_of(value: str) -> None:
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
def test_texts_of_people_may_have_any_character(value: str) -> None:
    assert load(service_file(f"environment: {{NAME: {value}}}")).warnings == ()


@pytest.mark.parametrize(("key", "meant"), [("Services", "services"), ("SERVICES", "services")])
def test_a_key_with_capitals_is_known_again(key: str, meant: str) -> None:
    assert problem_of(FILE.replace("services", key)).hint == f'did you mean "{meant}"?'


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('A="b c"', "the quotes become part of the value of A"),
        ("A='b' # note", "the quotes become part of the value of A"),
        ("A=b # note", "the comment becomes part of the value of A"),
        ("A=b ", "the blanks around it become part of the value of A"),
        ("A=${B:-c}", "${...} stays as it is in the value of A"),
        ("A:b", "the line has no =, so it sets nothing"),
        ("A=b#c", None),
        ('A={"b": "c"}', None),
        ("HOME", None),
    ],
)
def test_what_an_env_file_takes_literally_is_warned_of_without_its_value(line: str, message: str | None) -> None:
    text = service_file("env_file: app.env")
    found = load(text, files={"app.env": f"X=1\n{line}\n".encode()}).warnings
    assert [warning.message for warning in found] == ([message] if message else [])
    assert [warning.position for warning in found] == ([Position("shop/app.env", 2, 1)] if message else [])


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        (service_file("environment: [{A: b}]"), "write KEY=VALUE, or leave out the dashes"),
        (service_file("environment: A:b"), "a blank follows the colon: A: b"),
        (service_file("hostname: {{.Task.Slot}}"), "a template needs quotes around it"),
        (service_file("healthcheck: {test: a, interval: 30 s}"), 'write it without a blank: "30s"'),
        (service_file("shm_size: 1,5g"), 'write it with a point: "1.5g"'),
        ("web:\n  image: nginx\n", "it looks like a service: write it under services, indented"),
        ("kind: Service\n", "this is a file for Kubernetes; a stack has services"),
        (f"// the shop\n{FILE}", "a comment begins with #"),
    ],
)
def test_what_was_meant_is_known_from_how_it_is_written(text: str, hint: str) -> None:
    assert hint in {problem.hint for problem in problems_of(text)}


def test_a_command_with_quotes_that_no_shell_knows_is_warned_of() -> None:
    (warning,) = load(service_file("command: echo \u201chi\u201d there")).warnings
    assert warning.code == "spec.text.lookalike"
