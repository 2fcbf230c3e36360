"""The mutation tool refers to modules and tests by path. This test fails when a rename leaves such a path behind."""

from tests.mutants.generated import ROOT, default_tests, mutants


def test_generated_mutants_refer_to_existing_modules_and_tests():
    paths = {path for mutant in mutants() for path in default_tests(mutant)}
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []
