"""Conversion of restic's output to errors."""

from __future__ import annotations

from stackd.backup.restic import _convert_error


def test_restic_error_names_a_full_disk_instead_of_counting_errors() -> None:
    error = _convert_error(1, "ignoring error for /a: write /srv/a: no space left on device\nFatal: There were 39 errors\n")
    assert error.message.startswith("restic: the disk is full: ")
    assert "/srv/a" in error.message
