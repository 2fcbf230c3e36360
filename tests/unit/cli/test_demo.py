"""The demo's verdict on requests, its choice of a port, and its shortened output."""

from __future__ import annotations

import socket
from collections import Counter

import pytest

from stackd.base.errors import StackdError
from stackd.cli.demo import command
from stackd.cli.demo.story import abridge
from stackd.cli.demo.traffic import Tally


def test_one_refused_request_fails_the_check() -> None:
    tally = Tally(pages=Counter(new=99), latest="new")
    tally.check("new")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        tally.request(closed.getsockname()[1])
    assert tally.describe() == '100 requests, 1 failed: 99 x "new"'
    with pytest.raises(StackdError, match="Connection refused"):
        tally.check("new")


def test_old_page_after_a_release_fails_the_check() -> None:
    with pytest.raises(StackdError, match='"old" instead of "new"'):
        Tally(latest="old").check("new")


def test_taken_port_is_skipped_unless_the_user_chose_it(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        taken = listener.getsockname()[1]
        monkeypatch.setattr(command, "DEFAULT_PORT", taken)
        assert command.choose_port(None) > taken
        with pytest.raises(StackdError, match=f"port {taken} is already in use"):
            command.choose_port(taken)


def test_abridged_output_keeps_each_step_and_every_error() -> None:
    updating = "shop_web  [#-] 1/2 up to date, 3 running  updating"
    back = "shop_web  [#-] 1/2 up to date, 2 running  rollback started"
    lines = [f"{updating}  in progress", f"{updating}  monitoring", "", f"{back}  in progress", "  | fatal", "error[a.b]: c"]
    assert list(abridge(lines)) == [updating, back, "  | fatal", "error[a.b]: c"]
