"""What a file says that nobody means: taken as the official client takes it, with a warning."""

from __future__ import annotations

import pytest

from tests.support.builders.spec import load, service_file


def warned(settings: str) -> list[str]:
    return [warning.message for warning in load(service_file(settings)).warnings]


@pytest.mark.parametrize(
    ("written", "meant"),
    [("1.10", "1.1"), ("0123", "83"), ("1_000", "1000"), ("0x1F", "31"), ("1e3", "1000"), ("True", "true")],
)
@pytest.mark.parametrize("key", ["environment", "labels"])
def test_a_number_that_reads_otherwise_as_text_is_warned_of(key: str, written: str, meant: str) -> None:
    (message,) = warned(f"{key}: {{A: {written}}}")
    assert message.startswith(f"services.web.{key}.A: {written} is a ")
    assert message.endswith(f'and becomes "{meant}"')
    assert warned(f'{key}: {{A: "{written}", B: {meant}}}') == []


@pytest.mark.parametrize(
    ("item", "message"),
    [
        ("""'A="b c"'""", "the quotes become part of the value of A"),
        ("A = b", 'the name is "A", with the blank before the ='),
        ("A= b", "the blanks around it become part of the value of A"),
        ("A=b", None),
        ("""'A={"b": "c"}'""", None),
    ],
)
def test_an_item_of_an_environment_is_taken_literally_and_warned_of(item: str, message: str | None) -> None:
    found = warned(f"environment: [{item}]")
    assert found == ([f"services.web.environment.0: {message}"] if message else [])


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("command: [npm start]", '"npm start" is one word, blanks included'),
        ("entrypoint: [/bin/run -x]", '"/bin/run -x" is one word, blanks included'),
        ("healthcheck: {test: [CMD, curl -f localhost]}", '"curl -f localhost" is one word, blanks included'),
        ("command: [sh, -c, echo, hello]", 'the shell runs only "echo"; the words after it are dropped'),
        ("command: [npm, start]", None),
        ("command: [sh, -c, 'echo $$1', hello, you]", None),
        ("entrypoint: [sh, -c]\ncommand: [npm start]", None),
        ("healthcheck: {test: [CMD-SHELL, curl -f localhost]}", None),
    ],
)
def test_a_command_line_in_place_of_a_word_is_warned_of(settings: str, message: str | None) -> None:
    found = warned(settings)
    assert len(found) == bool(message)
    assert message is None or message in found[0]
