"""An encrypted `.env` gives the values that the real Compose reads from the plain one, and the real `sops` can edit it."""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from tests.support.builders.spec import load
from tests.support.builders.variables import IDENTITY, RECIPIENT, encrypted, started

VALUES = r"""V0=plain
V1="two  words # kept" # dropped
V2='single $V0 "quoted" \n'
V3=a#b c # dropped
export V4 = "escaped \" \\ \$V0 \n end"
V5=pa$$word$
V6=postgres://app:${V2}@db/${MISSING:-app}
  # an indented comment, with V0=other
V7="first
hunter2=second

third"
V8='-----BEGIN $V0 \ "KEY"-----
hunter2==
# end'
V9=""
V10: colon
V11={{.Task.ID}} grüße
BARE
V12=  padded
"""
DOTENV = ("--input-type", "dotenv", "--output-type", "dotenv")


def a_stack(service):
    return json.dumps({"x-stackd": {"dialect": "compose"}, "services": {"web": {"image": "app", **service}}})


def environment_of(text, data):
    return dict(item.split("=", 1) for item in started(load(text, files={".env.enc": data}).spec).env)


def run(folder, *command, **variables):
    return subprocess.check_output(command, cwd=folder, env={"PATH": os.environ["PATH"], **variables}).decode()


@pytest.mark.needs("docker-compose")
@pytest.mark.parametrize("values", [VALUES, VALUES.replace("\n", "\r\n"), f"\ufeff{VALUES}"], ids=["lf", "crlf", "bom"])
def test_values_are_those_of_compose(tmp_path, values):
    text = a_stack({"env_file": ".env", "environment": {f"A{number}": f"<${{V{number}:-empty}}>" for number in range(13)}})
    (tmp_path / "compose.yaml").write_text(text)
    (tmp_path / ".env").write_bytes(values.encode())
    theirs = json.loads(run(tmp_path, "docker-compose", "-p", "s", "config", "--format", "json"))["services"]["web"]
    expected = {name: value.replace("$$", "$") for name, value in theirs["environment"].items()}
    assert environment_of(text, encrypted(values)) == expected
    assert environment_of(text, encrypted(values, "V4", "V6", "V8")) == expected
    assert b"hunter2" not in encrypted(values)


@pytest.mark.needs("sops")
@pytest.mark.parametrize("plain", [(), ("V0", "V4")])
def test_sops_edits_the_file(tmp_path, plain):
    text = a_stack({"env_file": ".env"})
    path = tmp_path / ".env.enc"
    path.write_bytes(encrypted(VALUES, *plain))
    before = environment_of(text, path.read_bytes())
    run(tmp_path, "sops", "edit", *DOTENV, path, SOPS_AGE_KEY=IDENTITY, EDITOR="sed -i s/colon/edited/")
    assert environment_of(text, path.read_bytes()) == before | {"V10": "edited"}
    assert environment_of(a_stack({"environment": ["V10"]}), path.read_bytes()) == {"V10": "edited"}


@pytest.mark.needs("sops")
def test_file_that_sops_encrypted_supplies_variables(tmp_path):
    (tmp_path / ".env").write_bytes(b"# note\r\nTAG=1\r\nPW='a $b'\r\n")
    data = run(tmp_path, "sops", "encrypt", "--age", RECIPIENT, "--encrypted-regex", "PW", ".env").encode()
    assert environment_of(a_stack({"image": "app:$TAG", "environment": {"A": "${PW:?}"}}), data) == {"A": "a $b"}
