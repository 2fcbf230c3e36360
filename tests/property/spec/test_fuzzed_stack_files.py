"""Tests that the loader returns a stack or errors with positions for any fuzzed stack file."""

from __future__ import annotations

import pytest

from tests.fuzz.stack_files import FuzzFailure, check, fuzz
from tests.support.stack_files.mutated_stacks import STACK, Case

pytestmark = pytest.mark.slow


@pytest.mark.timeout(400)  # twenty seconds on an idle machine
def test_mutated_stack_files_raise_only_errors_with_positions() -> None:
    # About one case in ten is valid. A malformed encrypted env file is enough to refuse one.
    accepted, failures = fuzz(seed=1, count=5500, processes=2)
    assert not failures, "\n".join(failures)
    assert accepted > 500  # otherwise the mutations are too heavy to test anything beyond the YAML syntax


def test_fuzzer_reports_a_crashed_subprocess_as_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", "/nonexistent")
    monkeypatch.setattr("sys.executable", "/bin/false")
    accepted, failures = fuzz(seed=1, count=10)
    assert accepted == 0
    assert len(failures) == 1


def test_fuzzer_reports_a_problem_without_a_position_as_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.fuzz.stack_files.load_stack", _raise_without_place)
    with pytest.raises(FuzzFailure, match="without a position"):
        check(Case({STACK: b"services: {}"}))


def _raise_without_place(*_: object, **__: object) -> None:
    from stackd.base.errors import Problem, SpecErrors

    raise SpecErrors([Problem("spec.x", "something")])
