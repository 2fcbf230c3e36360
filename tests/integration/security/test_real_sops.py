"""stackd and the real `sops` program read each other's files. `make test-current` installs that program."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from stackd.security.sops.plain_names import rules_with_plain

pytestmark = pytest.mark.needs("sops")

NOW = "2026-05-01T12:00:00Z"
IDENTITY = age.new_identity()
RECIPIENT = age.recipient_of(IDENTITY)

FILES = {
    "types.yaml": 'a: b c\npin: "0123"\nport: 5432\nratio: 0.5\nflag: true\nbig: 9223372036854775807\nkey: |\n    a\n    b\n',
    "list.yaml": "hosts:\n    # first\n    - a\n    # second\n    - name: b\n      # inner\n      port: 1\nnext: x\n",
    "list-end.yaml": "hosts:\n    - a\n    # last\nnext: x\n",
    "file-end.yaml": "db:\n    user: a\n# last\n",
    "nested-end.yaml": "db:\n    user: a\n    # last\n",
    "mapping-end.yaml": "db:\n    user: a\n    # last\nnext: x\n",
    "deep-end.yaml": "a:\n    b:\n        c: x\n        # of b\n    d:\n        e: z\n    # of a\nnext: x\n",
    "items-end.yaml": "a:\n    - b: x\n      # of the item\n    - c: z\n    # of the list\nnext: x\n",
    "documents.yaml": "a: one\n---\n# second\nb:\n    c: two\n",
    "types.json": '{\n\t"text": "a\\nb",\n\t"port": 5432,\n\t"list": [\n\t\ttrue,\n\t\t0.5\n\t]\n}\n',
    "app.env": '# comment\nA=one two\nB="quoted"\nC=a\\nb\nD=\u2028\n',
    "app.ini": "; about db\n[db]\n; about user\nuser = a\n\n; about web\n[web]\nhost = `b;c`\n",
    "key.bin": "any\x00thing\n",
}


def sops(*arguments: str | Path) -> str:
    environment = {"PATH": os.environ["PATH"], "SOPS_AGE_KEY": IDENTITY, "HOME": "/nonexistent"}
    done = subprocess.run(["sops", *arguments], capture_output=True, text=True, env=environment, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_sops_reads_a_quoted_ini_value(tmp_path: Path) -> None:
    (tmp_path / "a.ini").write_bytes(encrypt(b'[db]\npassword = "a b"\n', "a.ini", [RECIPIENT], NOW))
    assert sops("decrypt", "--extract", '["db"]["password"]', tmp_path / "a.ini") == "a b"


def test_sops_reads_an_env_file_that_had_a_line_of_spaces(tmp_path: Path) -> None:
    (tmp_path / "a.env").write_bytes(encrypt(b"A=1\n  \nB=2\n", "a.env", [RECIPIENT], NOW))
    assert sops("decrypt", tmp_path / "a.env") == "A=1\nB=2\n"


@pytest.mark.parametrize(
    ("name", "content"), [("a.json", f'{{"big": {2**63}}}'), ("a.ini", "; one\n; two\n[db]\n# three\n# four\nuser = a\n")]
)
def test_edit_keeps_what_sops_reads(tmp_path: Path, name: str, content: str) -> None:
    path = tmp_path / name
    path.write_text(content)
    sops("encrypt", "--age", RECIPIENT, "--in-place", path)
    before, file = sops("decrypt", path), EncryptedFile(path.read_bytes(), name)
    key = file.data_key([IDENTITY]) or b""
    path.write_bytes(file.with_content(key, file.open(key).content, NOW))
    assert sops("decrypt", path) == before


def words(text: str) -> tuple[list[str], list[str]]:
    """Return the words of a file and its comments, without their layout, which SOPS regenerates."""
    return re.sub("#.*", "", text).split(), sorted(comment.strip() for comment in re.findall("#(.*)", text))


@pytest.mark.parametrize("name", FILES)
def test_sops_decrypts_a_file_that_stackd_encrypted(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_bytes(encrypt(FILES[name].encode(), name, [RECIPIENT], NOW))
    assert words(sops("decrypt", tmp_path / name)) == words(FILES[name])


@pytest.mark.parametrize("name", FILES)
def test_stackd_decrypts_and_edits_a_file_that_sops_encrypted(tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    path.write_text(FILES[name])
    file = EncryptedFile(sops("encrypt", "--age", RECIPIENT, path).encode(), name)
    key = file.data_key([IDENTITY])
    assert key is not None
    content = file.open(key).content
    assert words(content.decode()) == words(FILES[name])
    path.write_bytes(file.with_content(key, content, NOW))
    assert words(sops("decrypt", path)) == words(FILES[name])


def test_line_breaks_of_an_env_file_survive_an_edit_with_sops(tmp_path: Path) -> None:
    path = tmp_path / ".env.production"
    text = b"A=\"a\nb\"\nB='a\n$b'\nC='a\\nb'\nD=old\n"
    path.write_bytes(encrypt(text, path.name, [RECIPIENT], NOW, rules_with_plain(())))
    options = ("--input-type", "dotenv", "--output-type", "dotenv", path)
    sops("set", *options, '["D"]', '"new"')
    assert 'A="a\\nb"\n' in sops("decrypt", *options)
    file = EncryptedFile(path.read_bytes(), path.name)
    assert file.open(file.data_key([IDENTITY]) or b"").content == text.replace(b"old", b"new")
