"""Tests of values that are probably mistakes: they are read as the Docker CLI reads them, with a warning."""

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
def test_number_that_changes_when_converted_to_a_string_causes_a_warning(key: str, written: str, meant: str) -> None:
    (message,) = warned(f"{key}: {{A: {written}}}")
    assert message.startswith(f"services.web.{key}.A: {written} is parsed as a ")
    assert message.endswith(f'and becomes "{meant}"')
    assert warned(f'{key}: {{A: "{written}", B: {meant}}}') == []


@pytest.mark.parametrize(
    ("item", "message"),
    [
        ("""'A="b c"'""", "the quotes become part of the value of A"),
        ("A = b", 'the variable name "A" includes the space before the ='),
        ("A= b", "the surrounding spaces become part of the value of A"),
        ("A=b", None),
        ("""'A={"b": "c"}'""", None),
    ],
)
def test_quotes_or_spaces_in_an_environment_list_item_cause_a_warning(item: str, message: str | None) -> None:
    found = warned(f"environment: [{item}]")
    assert found == ([f"services.web.environment.0: {message}"] if message else [])


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("command: [npm start]", '"npm start" is treated as a single argument'),
        ("entrypoint: [/bin/run -x]", '"/bin/run -x" is treated as a single argument'),
        ("healthcheck: {test: [CMD, curl -f localhost]}", '"curl -f localhost" is treated as a single argument'),
        ("command: [sh, -c, echo, hello]", 'the shell runs only "echo" and ignores the remaining arguments'),
        ("command: [npm, start]", None),
        ("command: [sh, -c, 'echo $$1', hello, you]", None),
        ("entrypoint: [sh, -c]\ncommand: [npm start]", None),
        ("healthcheck: {test: [CMD-SHELL, curl -f localhost]}", None),
    ],
)
def test_incorrectly_split_command_list_causes_a_warning(settings: str, message: str | None) -> None:
    found = warned(settings)
    assert len(found) == bool(message)
    assert message is None or message in found[0]
