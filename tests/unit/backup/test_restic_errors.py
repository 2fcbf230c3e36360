"""Conversion of restic's output to errors."""

from __future__ import annotations

from stackd.backup.restic_errors import convert_error, is_access_denied, retry_reason


def test_restic_error_names_a_full_disk_instead_of_counting_errors() -> None:
    error = convert_error(1, "ignoring error for /a: write /srv/a: no space left on device\nFatal: There were 39 errors\n")
    assert error.message.startswith("restic: the disk is full: ")
    assert "/srv/a" in error.message


def test_restic_retry_message_distinguishes_a_wrong_access_key_from_an_outage() -> None:
    outage = "Stat(<config/>) returned error, retrying after 1.2s: Stat: dial tcp: connection refused\n"
    wrong_key = "Stat(<config/>) returned error, retrying after 2s: Stat: The Access Key Id you provided does not exist\n"
    assert retry_reason(outage) == "Stat: dial tcp: connection refused"
    assert [is_access_denied(retry_reason(text)) for text in ("", outage, outage + wrong_key)] == [False, False, True]
