"""One cause gives one message, however many values it concerns."""

from __future__ import annotations

import json
from dataclasses import replace

from stackd.api.views import ACT, ProblemView
from stackd.base.errors import Position, Problem, SpecErrors
from stackd.base.time import Instant
from stackd.cli.core.errors import format_error
from stackd.cli.render.problems import format_problems
from stackd.spec.diagnostics.repeats import fold_repeats
from stackd.spec.diagnostics.report import format_summarized


def literals(number: int, hint: str | None = "write `dialect: compose`") -> list[Problem]:
    hazard = Problem("spec.env_file.literal", "", hint=hint, choices=(hint,) if hint else ())
    return [
        replace(hazard, message=f"V{line} is taken literally", position=Position(".env", line, 1), subject=f"V{line}")
        for line in range(1, number + 1)
    ]


def test_a_cause_has_three_places_a_count_and_one_hint() -> None:
    assert format_summarized(literals(248)).splitlines() == [
        ".env:1:1: error[spec.env_file.literal]: V1 is taken literally"
        " (248 in all: also V2 at .env:2:1; V3 at .env:3:1; and 245 more)",
        "     = write `dialect: compose`",
    ]


def test_problems_that_need_different_answers_stay_apart() -> None:
    ports = [Problem("spec.port.bad", f"port {line} is bad", Position("a.yaml", line, 1), "use 80:80") for line in range(1, 6)]
    problems = [*literals(3), *literals(2, "quote it"), *literals(5, None), *ports]
    assert fold_repeats(problems) == problems


def test_a_refusal_is_folded_only_as_text() -> None:
    error = SpecErrors(literals(40))
    assert len(format_error(error, as_json=False).splitlines()) == 2
    assert len(json.loads(format_error(error, as_json=True))["items"]) == 40


def test_status_prints_one_stop_once() -> None:
    def stop(stack: str, why: str) -> ProblemView:
        what = f"{stack} waits"
        return ProblemView(
            level=ACT, kind="source", code="volume.orphaned", source="main", subject=stack, what=what, why=why, next="keep it"
        )

    first, second = format_problems([*(stop(f"s{n}", "data is unused") for n in range(9)), stop("t", "another")], Instant(0))
    assert first == "problem[volume.orphaned]: s0 waits (also s1, s2 and 6 more): data is unused\n  hint: keep it"
    assert second.startswith("problem[volume.orphaned]: t waits: another")
