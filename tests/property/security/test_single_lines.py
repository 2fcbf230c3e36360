"""An env file's values survive the single lines of SOPS, or their variables are named."""

from hypothesis import given, settings
from hypothesis import strategies as st

from stackd.security.sops.single_lines import inexact_variables, on_single_lines, with_line_breaks
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.load_context import FileText

PIECES = st.lists(st.sampled_from(["n", "\n", "\\n", "\\\\", "\\\n", "\\'", '\\"', "$B", " #", "="]), min_size=1, max_size=6)


def values(text):
    return dotenv.parse(FileText(text.encode(), ".env"), {}, Problems(), as_compose=True)


@settings(max_examples=300, deadline=None)
@given(st.sampled_from("'\""), PIECES)
def test_value_comes_back_as_written_unless_it_is_named(quote, pieces):
    text = f"B=b\nexport A={quote}{''.join(pieces)}{quote} # note\nC=c\n"
    stored = on_single_lines(text)
    restored = with_line_breaks(stored)
    assert values(text) == values(stored) == values(restored)
    assert (restored != text) == ("A" in dict(inexact_variables(text)))


def test_escapes_of_a_file_from_an_earlier_release_stay():
    assert with_line_breaks('A="a\\nb"\n') == 'A="a\\nb"\n'


def test_value_that_another_program_has_edited_keeps_its_meaning():
    edited = on_single_lines("B=b\nA='old\n'").replace("old", "$B")
    assert values(with_line_breaks(edited))["A"] == "b\n"
