"""Tests of `.env` files and explicit variable files: syntax and precedence."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from stackd.base.errors import SpecErrors
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.dotenv import parse
from stackd.spec.files import DictFiles
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import FileText, LoadContext

OUTSIDE = {"HOME": "/home/ann", "SET": "outside"}


def read(text: str) -> dict[str, str]:
    problems = Problems()
    found = parse(FileText(text.encode(), "shop/.env"), OUTSIDE, problems)
    problems.raise_errors()
    return found


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("A=b", "b"), ("A = b", "b"), ("A: b", "b"), ("  A=b  ", "b"), ("export A=b", "b"), ("A=", ""), ("A= # none", ""),
        ("A=b # a comment", "b"), ("A=b#c", "b#c"), ("A=#b", "#b"), ("A=b=c", "b=c"), ("A=two words", "two words"),
        ("A='b # c'", "b # c"), ('A="b # c" # d', "b # c"), ("A='${SET}'", "${SET}"), (r"A='it\'s'", "it's"),
        (r'A="a\tb\n\"c\" \\ \x"', 'a\tb\n"c" \\ \\x'), (r'A="\$SET"', "$SET"), (r"A='a\n'", r"a\n"), (r"A=a\n", r"a\n"),
        ("A=${SET}-$HOME", "outside-/home/ann"), ('A="${NO:-d}"', "d"), ("A=$$5", "$5"), ("B=1\nA=$B", "1"),
        ("SET=in\nA=$SET", "outside"), ("A=1\nA=2", "2"), ("A='one\ntwo'", "one\ntwo"), ('A="one\n  two"\nB=1', "one\n  two"),
        ("\ufeffA=b", "b"), ("A=b\r\nB=c", "b"), ("# A=c\n\n  # more\nA=b", "b"), ("A.b-c=1\nA=b", "b"),
    ],
)  # fmt: skip
def test_dotenv_value_is_parsed_like_docker_compose(text: str, value: str) -> None:
    assert read(text)["A"] == value


def test_bare_name_in_dotenv_sets_nothing() -> None:
    assert read("HOME\nA # only a note\nexport B") == {}


@pytest.mark.parametrize(
    ("text", "place", "message"),
    [
        ("A=1\n =2", "shop/.env:2:2", "the line is not of the form NAME=VALUE"),
        ("A=1\nno value here", "shop/.env:2:1", 'the line has no = after the name "no"'),
        ("A='1\nB=2", "shop/.env:1:1", 'the line has an unterminated quote in the value of "A"'),
        ("B='1\n2'\nA='1' 2", "shop/.env:3:1", 'the line has unexpected text after the quoted value of "A"'),
        ("A=1\nB=${A", "shop/.env:2:3", '"${A" is not a valid variable expression'),
        ("A='\n'\nB=x${NO:?say it}", "shop/.env:3:4", 'the variable "NO" must be set: say it'),
        ('A="\n\n  ${NO:?say it}"', "shop/.env:3:3", 'the variable "NO" must be set: say it'),
        ("A=\0", "shop/.env", "the file contains a NUL byte"),
    ],
)
def test_dotenv_error_has_position_and_message(text: str, place: str, message: str) -> None:
    with pytest.raises(SpecErrors) as caught:
        read(text)
    (problem,) = caught.value.problems
    assert (str(problem.position), problem.message) == (place, message)


def test_undecodable_dotenv_file_is_rejected() -> None:
    problems = Problems()
    assert parse(FileText(b"A=\xff", ".env"), {}, problems) == {}
    assert problems.codes == {"spec.env_file.bad"}


# Use in stacks

STACK = """\
services:
  web:
    image: nginx:${TAG:-none}
    environment: [COLOUR, SET]
  debug: {image: x, profiles: [debug]}
secrets: {key: {environment: COLOUR}}
"""


def load(
    files: Mapping[str, str], variable_files: tuple[FileText, ...] | None = None, environment: Mapping[str, str] = OUTSIDE
) -> LoadedStack:
    read = DictFiles({path: text.encode() for path, text in files.items()})
    return load_stack(STACK.encode(), LoadContext("shop/stack.yaml", None, read, environment, variable_files))


def test_dotenv_supplies_variables_that_the_environment_lacks() -> None:
    spec = load({".env": "TAG=1.4\nCOLOUR=blue\nSET=inside"}).spec
    (web,) = spec.services
    assert web.task.container.image == "nginx:1.4"
    assert web.task.container.env == ("COLOUR=blue", "SET=outside")
    assert spec.secrets[0].data == b"blue"


def test_dotenv_can_activate_profiles() -> None:
    services = load({".env": "COLOUR=x\nCOMPOSE_PROFILES=other,debug"}).spec.services
    assert [service.name for service in services] == ["debug", "web"]


def test_explicitly_given_env_files_are_used_instead_of_dotenv_and_later_ones_win() -> None:
    named = (FileText(b"TAG=1\nCOLOUR=red", "one.env"), FileText(b"TAG=$TAG.2", "two.env"))
    container = load({".env": "TAG=9\nSET=9"}, named).spec.services[0].task.container
    assert (container.image, container.env) == ("nginx:1.2", ("COLOUR=red", "SET=outside"))


def test_dotenv_file_is_listed_for_change_detection_even_if_it_does_not_exist() -> None:
    assert ".env" in load({}, environment={"COLOUR": "x"}).side_files
    assert ".env" in load({".env": "COLOUR=x"}).side_files


def test_dotenv_errors_are_reported_with_stack_file_errors() -> None:
    with pytest.raises(SpecErrors) as caught:
        load({".env": "oops oops"})
    assert [(str(problem.position), problem.code) for problem in caught.value.problems] == [
        ("shop/.env:1:1", "spec.env_file.bad"),
        ("shop/stack.yaml:6:30", "spec.variable.required"),
    ]


def test_oversized_dotenv_file_is_an_error() -> None:
    with pytest.raises(SpecErrors) as caught:
        load({".env": "A=1\n" * 300_000})
    assert caught.value.problems[0].code == "spec.file.too_large"
    assert str(caught.value.problems[0].position) == "shop/.env"


def test_large_dotenv_file_is_parsed_in_one_pass() -> None:
    assert len(read("".join(f"V{number}='a\nb'\n" for number in range(40_000)))) == 40_000
