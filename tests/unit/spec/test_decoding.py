"""Files as editors and shells of all systems save them: the same text, or a message that names the byte and the cause."""

from __future__ import annotations

import codecs

import pytest

from stackd.base.errors import StackdError
from stackd.spec.decoding import decoded, lines_of
from tests.support.builders.spec import a_service, load, problem_of, service_file

TEXT = service_file("environment: {GREETING: Grüße}")


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be"]
)
def test_a_stack_file_may_be_in_any_encoding_of_unicode(encoding: str) -> None:
    assert load(TEXT.encode(encoding)).spec == load(TEXT).spec


def test_marks_of_files_that_were_joined_are_no_text() -> None:
    assert decoded(codecs.BOM_UTF8 * 2 + b"a", "file") == "a"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r", "\r\r\n"])
def test_lines_may_end_as_on_any_system(end: str) -> None:
    assert load(TEXT.replace("\n", end)).spec == load(TEXT).spec
    assert lines_of(f"a{end}b") == ["a", "b"]


@pytest.mark.parametrize(
    ("data", "where", "message", "hint"),
    [
        ("a\nfür".encode("cp1252"), (2, 2), "is not UTF-8: line 2 has the byte 0xFC", 'in Windows-1252 the byte is "ü"'),
        ("für".encode("cp437"), (1, 2), "is not UTF-8: line 1 has the byte 0x81", "an old code page: save it as UTF-8"),
        ("für".encode()[:2], (1, 2), "ends in the middle of a character of UTF-8", "it was cut off"),
        ("ab\n".encode("utf-16") + b"c", (2, 1), "ends in the middle of a character of UTF-16", "it was cut off"),
        ("ab\n".encode("utf-16-le") + b"\0\xdc\0\0", (2, 1), "begins as UTF-16 and goes on as something else", "UTF-8"),
        (b"PK\x03\x04...", None, "the file is a zip archive", "a plain text"),
        (b"{\\rtf1 a}", None, "the file is a document with formatting", "a plain text"),
    ],
)
def test_what_is_no_text_is_refused_with_its_place_and_cause(
    data: bytes, where: tuple[int, int] | None, message: str, hint: str
) -> None:
    with pytest.raises(StackdError) as caught:
        decoded(data, "file")
    place = caught.value.position
    assert (place and (place.line, place.column)) == where
    assert message in caught.value.message
    assert hint in (caught.value.hint or "")


def test_a_file_that_goes_on_in_utf_16_is_refused_where_it_does() -> None:
    problem = problem_of(TEXT.encode() + "volumes: {}".encode("utf-16-le"))
    assert problem.code == "spec.yaml.character"
    assert "goes on in UTF-16" in (problem.hint or "")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_env_files_and_variable_files_are_read_in_the_same_way(encoding: str, end: str) -> None:
    files = {"app.env": f"A=ä{end}B=2".encode(encoding), ".env": f"FIVE=5{end}C=3".encode(encoding)}
    container = a_service("env_file: app.env\nhostname: h$FIVE$C", files=files).task.container
    assert (container.env, container.hostname) == (("A=ä", "B=2"), "h53")


@pytest.mark.parametrize("name", ["app.env", ".env"])
def test_an_env_file_in_an_old_code_page_is_refused_with_the_byte(name: str) -> None:
    problem = problem_of(service_file("env_file: app.env"), files={"app.env": b"A=1", name: b"A=1\nB=\xfc"})
    assert problem.code == "spec.env_file.bad"
    assert "is not UTF-8: line 2 has the byte 0xFC" in problem.message


@pytest.mark.parametrize("settings", ["user: $NAME", "environment: {NAME: }", "environment: [NAME]"])
def test_a_variable_of_the_shell_that_is_no_utf_8_is_named(settings: str) -> None:
    problem = problem_of(service_file(settings), environment={"NAME": b"f\xfcr".decode(errors="surrogateescape")})
    assert problem.code == "spec.variable.encoding"
    assert '"NAME" holds bytes that are no UTF-8' in problem.message
    assert problem.position is not None
