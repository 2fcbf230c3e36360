"""Tests that an argument which no request can hold gives an error message instead of a traceback."""

from __future__ import annotations

import pytest

from stackd.cli.core.invocation import Invocation
from stackd.cli.main import run

HUGE = "9" * 20


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["logs", "web", "--tail", HUGE], "does not fit in 64 bits"),
        (["events", "--after", HUGE], "does not fit in 64 bits"),
        (["history", "--limit", HUGE], "does not fit in 64 bits"),
        (["logs", "caf\udce9"], "not valid UTF-8"),
        (["service", "inspect", "caf\udce9"], "not valid UTF-8"),
        (["logs", "web", "--since", f"{HUGE * 20}d"], "is too long"),
        (["service", "scale", f"web={HUGE * 250}"], "is not of the form NAME=REPLICAS"),
        (["node", "update", "one", "--entry", f"80:{HUGE * 250}"], "must be on, off or two ports"),
    ],
)
def test_argument_that_cannot_be_sent_is_reported_as_an_error(arguments, message, tmp_path, capsys) -> None:
    assert run([*arguments, "--host", f"unix://{tmp_path}/none.sock"], Invocation()) != 0
    assert message in capsys.readouterr().err
