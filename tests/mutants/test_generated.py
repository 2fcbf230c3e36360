"""The mutation tool tells detected mutants from those that tests miss, or never reach."""

from tests.mutants.generated import find_mutants, judge, reaching_tests

MODULE = """
def compare(left, right):
    same = left == right
    less = left < right
    if same:
        print(left)
    return same, less
"""


def test_each_mutant_gets_its_verdict_and_the_source_is_restored(tmp_path):
    for folder in ("stackd", "tests"):
        (tmp_path / folder).mkdir()
    module = tmp_path / "stackd/__init__.py"
    module.write_text(MODULE)
    (tmp_path / "conftest.py").write_text("import hypothesis\nhypothesis.settings.register_profile('mutants')")
    (tmp_path / "tests/test_a.py").write_text("import stackd\ndef test_a(): assert stackd.compare(1, 2) == (False, True)")
    reach = reaching_tests(tmp_path, list(find_mutants(tmp_path)), ["tests"])
    verdicts = {mutant.line: judge(tmp_path, mutant, tests) for mutant, tests in reach.items()}
    assert verdicts == {3: "detected", 4: "survived", 6: "unreached"}
    assert module.read_text() == MODULE
