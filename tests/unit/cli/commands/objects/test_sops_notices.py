"""`stackd secret encrypt` loses, omits and exposes no value without saying so."""

import io
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from stackd.base.errors import Unavailable
from tests.support.builders.variables import IDENTITY, RECIPIENT

pytestmark = pytest.mark.needs("git")


def run(command):
    subprocess.run(shlex.split(command), check=True, capture_output=True)


@pytest.fixture
def encrypt(stackd, tmp_path, monkeypatch):
    """Return a function that writes `.env` in a repository that ignores it, encrypts it, and returns the messages."""
    monkeypatch.chdir(tmp_path)
    run("git init")
    Path(".gitignore").write_text(".env\n")
    Path(".sops.yaml").write_text(f"creation_rules: [{{age: {RECIPIENT}}}]")
    stackd.environment |= {"SOPS_AGE_KEY": IDENTITY}
    stackd.control.failure = Unavailable("api.unreachable", "there is no cluster")

    def encrypt(text, *options, to=".env.enc", succeeds=True):
        Path(".env").write_text(text)
        done = stackd("secret", "encrypt", ".env", "--to", to, *options)
        assert (done.code == 0) == succeeds, done.err
        assert "hunter" not in done.err
        return done.err

    return encrypt


def test_same_values_and_new_names_cause_no_warning(encrypt):
    said = encrypt("A='hunter\n2'\nEMPTY=") + encrypt("export A='hunter\n2'\nEMPTY=\nB=b")
    assert not re.search("warning|change|readable", said)
    assert "--input-type dotenv" in said


@pytest.mark.parametrize(("to", "sign"), [(".env.enc", "="), ("db.yaml", ": ")])
def test_replacement_names_what_goes_and_what_changes(encrypt, to, sign):
    encrypt("A=hunter1\nB=hunter2\nC=hunter3\n".replace("=", sign), to=to)
    said = encrypt("A=hunter1\nB=hunter4\n".replace("=", sign), to=to)
    assert "this changes B\n" in said
    assert "this removes C\n" in said


def test_caller_without_a_key_learns_only_what_the_file_shows(stackd, encrypt):
    del stackd.environment["SOPS_AGE_KEY"]
    encrypt("A=hunter1\nB=hunter2\nC=c\nTAG=1", "--plain", "TAG")
    said = encrypt("A=hunter1\nB=hunter3\nTAG=2")
    for text in ("changes TAG\n", "may change A, B,", "removes C\n", "anyone with the file: TAG\n"):
        assert text in said


def test_file_that_is_plain_or_has_no_names_is_compared_too(encrypt):
    Path(".env.enc").write_text("OLD=hunter1")
    assert "removes OLD" in encrypt("A=a")
    encrypt("hunter1", to="key.enc")
    assert "changes the whole content" in encrypt("hunter2", to="key.enc")


def test_terminal_is_asked_only_if_names_would_disappear(stackd, encrypt, monkeypatch):
    stackd.interactive = True
    monkeypatch.setattr("sys.stdin", io.StringIO("n\ny\n"))
    encrypt("A=1\nB=1\nC=1")
    encrypt("A=2\nB=1\nC=1")
    before = Path(".env.enc").read_bytes()
    encrypt("A=2\nB=1", succeeds=False)
    assert Path(".env.enc").read_bytes() == before
    encrypt("A=2\nB=1")
    encrypt("A=2", "--yes")


def test_name_that_a_rule_leaves_readable_is_listed(encrypt):
    Path(".sops.yaml").write_text(f"creation_rules: [{{age: {RECIPIENT}, encrypted_regex: PASSWORD}}]")
    assert "anyone with the file: API_KEY\n" in encrypt("PASSWORD=hunter1\nAPI_KEY=hunter2")


def test_ignored_output_and_tracked_input_are_reported_until_the_hints_are_followed(encrypt):
    Path(".gitignore").write_text(".env*\n")
    assert "git ignores .env.enc" in encrypt("A=hunter2")
    run("git add --force .env")
    said = encrypt("A=hunter2")
    assert "git tracks the plain file .env" in said
    for command in re.findall("run `(git .*?)`", said):
        run(command)
    assert "warning" not in encrypt("A=hunter2")


def test_plain_file_that_git_would_add_or_has_staged_is_reported(encrypt):
    Path(".gitignore").unlink()
    assert "would add the plain file .env" in encrypt("A=hunter2")
    run("git add .env")
    assert "still has its plain version" in encrypt("A=hunter2", to=".env")


def test_variable_that_is_not_kept_or_hidden_exactly_is_named(encrypt):
    said = encrypt('BARE\nMIXED="hunter\\n1\n2"\nFINE="hunter\n2"')
    assert re.findall(r"(\w+) is not kept exactly", said) == ["BARE", "MIXED"]
    assert "further lines of KEY stay readable" in encrypt('KEY="a\nb=="', to=".env")
