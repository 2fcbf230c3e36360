"""Commits are deployed only if one of those who may has signed them, with ssh or PGP."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.signatures import checked_signers
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.source_git import GitLocation, GitSource
from tests.support.builders.sources import Repository, a_stack_file

pytestmark = pytest.mark.needs("git")

FIXTURES = Path(__file__).parents[2] / "fixtures" / "signed"
"""A repository whose only commit was signed with a key of PGP, and that key."""


def look(url: Path, signers: str, mirror: Path) -> SourceSnapshot:
    where = GitLocation(url=str(url), allow_local=True, signers=checked_signers(signers))
    return asyncio.run(GitSource(where, home=mirror, environment={}).snapshot())


def refused(url: Path, signers: str, mirror: Path) -> str:
    snapshot = look(url, signers, mirror)
    (problem,) = snapshot.problems
    assert (problem.code, snapshot.stacks, snapshot.author) == ("source.unsigned", (), "Ann <ann@example.com>")
    return problem.message


def a_key(folder: Path, name: str) -> str:
    """Make a key; its line for the file of allowed signers."""
    command = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", str(folder / name)]
    subprocess.run(command, check=True)
    return f"{name}@example.com {(folder / f'{name}.pub').read_text()}"


def test_a_commit_that_nobody_has_signed_who_may_is_an_error(tmp_path: Path) -> None:
    ann, bob = a_key(tmp_path, "ann"), a_key(tmp_path, "bob")
    repository, mirror = Repository(tmp_path / "infra"), tmp_path / "mirror"
    repository.commit({"shop.yaml": a_stack_file()})
    message = refused(repository.path, ann, mirror)
    assert "isn't signed by anybody who may" in message

    repository.git("config", "gpg.format", "ssh")
    repository.git("config", "user.signingkey", str(tmp_path / "bob"))
    repository.git("commit", "--quiet", "--amend", "--no-edit", "-S")
    refused(repository.path, ann, mirror)
    assert look(repository.path, f"# who may\n{ann}{bob}", mirror).stack_names() == {"shop"}
    refused(repository.path, ann, mirror)
    repository.commit({"shop.yaml": a_stack_file("app:2")})
    refused(repository.path, bob, mirror)


@pytest.mark.needs("gpg")
def test_a_key_of_pgp_is_as_good(tmp_path: Path) -> None:
    repository, mirror, key = tmp_path / "infra", tmp_path / "mirror", (FIXTURES / "pgp.asc").read_text()
    subprocess.run(
        ["git", "clone", "--quiet", "--bare", "--branch=main", str(FIXTURES / "pgp.bundle"), str(repository)], check=True
    )
    ann = a_key(tmp_path, "ann")
    assert look(repository, key, mirror).author == "Ann <ann@example.com>"
    assert look(repository, ann + key, mirror).stack_names() == {"shop"}
    refused(repository, ann, mirror)
    damaged = key.replace("\n\n", "\n\nAAAA", 1)
    with pytest.raises(StackdError) as caught:
        look(repository, damaged, mirror)
    assert caught.value.code == "source.signers.unusable"


@pytest.mark.parametrize("text", ["ann@example.com", "ssh-ed25519 AAAAC3Nza", "-----BEGIN OPENSSH PRIVATE KEY-----"])
def test_a_file_that_names_nobody_is_refused(text: str) -> None:
    with pytest.raises(StackdError) as caught:
        checked_signers(text)
    assert caught.value.code == "source.signers.bad"
