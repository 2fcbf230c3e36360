"""An ID that is listed without git becomes an argument of git, so anything else is left to git to judge."""

import asyncio

import pytest

from stackd.gitops.git import ref_check
from stackd.gitops.git.credentials import NO_CREDENTIALS
from stackd.gitops.git.remote import validate_remote


@pytest.mark.parametrize(("listed", "expected"), [("b" * 40, {"HEAD": "b" * 40}), ("-" * 40, None), ("z" * 40, None)])
def test_a_branch_moves_only_to_an_object_id(tmp_path, monkeypatch, listed, expected):
    monkeypatch.setattr(ref_check, "TIMEOUT_SECONDS", 120)
    (tmp_path / "objects").mkdir()
    (tmp_path / "HEAD").write_text(listed)
    check = ref_check.RefCheck(validate_remote(str(tmp_path), allow_local=True), NO_CREDENTIALS, {})
    assert asyncio.run(check.refresh(["HEAD"], {"HEAD": "a" * 40})) == expected
