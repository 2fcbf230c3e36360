"""Jobs run side by side, and none fails unnoticed."""

import socket

import pytest

from tests.explore.processes import reports_of


def test_reports_arrive_while_all_workers_still_run():
    ours, theirs = socket.socketpair()
    theirs.settimeout(30)

    def job(report):
        report("began")
        report(theirs.recv(1).decode() * 100_000)

    with ours, theirs:
        reports = reports_of([job] * 3, workers=2)
        assert [next(reports), next(reports)] == ["began", "began"]
        ours.sendall(b"xxx")
        assert sorted(reports) == ["began", *["x" * 100_000] * 3]


def test_an_exception_in_a_job_fails_the_search():
    with pytest.raises(ChildProcessError):
        list(reports_of([lambda _: 1 / 0]))
