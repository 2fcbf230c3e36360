"""Tests of variables from encrypted env files: where they work, and which value wins."""

from __future__ import annotations

import json
import subprocess

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.reader import StackReader
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.planned_source import text_tree
from tests.support.builders.spec import load, problem_of, service_file
from tests.support.builders.variables import encrypted, encrypted_earlier, started

AWKWARD = """a  "b" it's $HOME ${PW@.env.enc} {{.Task.ID}} `id` #c\nd"""
FILES = {".env.enc": encrypted("PW='" + AWKWARD.replace("'", "\\'") + "'\nUID=7\nNONE=''\n", "UID")}
COMPOSE = "x-stackd: {dialect: compose}"


def container(settings, rest="", files=FILES, **options):
    return started(load(service_file(settings, rest), files=files, **options).spec)


def from_source(text, files, daemon=None, environment=""):
    tree = text_tree({"shop.yaml": text} | {path: data.decode() for path, data in files.items()})
    found = StackReader(daemon or {}, named_environment=NamedEnvironment(environment)).read(tree, "ops")
    assert (found.problems, found.broken) == ((), ())
    return started(found.stacks[0].spec).env, [warning.code for warning in found.warnings]


def test_value_stays_text_wherever_it_may_be_used():
    found = container("""
        environment: ['A=<${PW}>', PW, 'B=${NONE:-default}']
        command: run --password $PW
        entrypoint: [start, '-p${PW:?}']
        healthcheck: {test: [CMD, check, '${PW}']}
        user: $UID
    """)
    assert found.env == (f"A=<{AWKWARD}>", "B=default", f"PW={AWKWARD}")
    assert found.command == ("run", "--password", AWKWARD)
    assert found.entrypoint == ("start", f"-p{AWKWARD}")
    assert found.healthcheck.test == ("CMD", "check", AWKWARD)
    assert (found.user, found.secrets) == ("7", ())


@pytest.mark.parametrize("word", ["$PW", "'$PW'", '"$PW"', '"$$(printf %s $PW)"', """"$$(: \\' ')')$PW\""""])
def test_shell_of_a_health_check_gets_the_value_as_one_word(word):
    line = container(f"healthcheck: {{test: {json.dumps(f'printf %s/ {word}')}}}").healthcheck.test[1]
    assert subprocess.check_output(["sh", "-c", line], text=True) == f"{AWKWARD}/"


@pytest.mark.parametrize("shell", ["sh -ec", "env /bin/bash -o pipefail -c"])
@pytest.mark.parametrize(
    "script",
    [
        "# it's $PW\nprintf '%s\\n' $PW",
        ": '\\'; x=`printf %s \"$PW\"`; printf '%s\\n' \"$$x\"",
        "cat <<END\n$PW\nEND",
        "cat <<'END'\n$PW\nEND",
        ": <<END\nit's\nEND\nprintf '%s\\n' $PW",
        "printf '%s\\n' \"$$1\"",
    ],
)
def test_script_of_a_shell_gets_the_value_as_text(shell, script):
    found = container(f"entrypoint: {shell}\ncommand: {json.dumps([script, 'name', '$PW'])}")
    assert subprocess.check_output([*found.entrypoint, *found.command], text=True) == f"{AWKWARD}\n"


@pytest.mark.parametrize(
    ("settings", "rest"),
    [
        ("ports: ['${PW}:80']", ""),
        ("deploy: {replicas: $PW}", ""),
        ("environment: &both {A: $PW}\nlabels: *both", ""),
        ("environment: ['${PW}=1']", ""),
        ("configs: [c]", "configs: {c: {content: 'a $PW'}}"),
        ("configs: [c]", "configs: {c: {environment: PW}}"),
    ],
)
def test_any_other_use_names_the_variable_and_how_to_keep_it_plain(settings, rest):
    problem = problem_of(service_file(settings, rest), files=FILES)
    assert (problem.code, problem.subject) == ("spec.variable.encrypted", "PW")
    assert ".env.enc --plain PW`" in problem.hint


def test_encrypted_copy_serves_env_file_and_beats_the_plain_file():
    copy = {".env.enc": encrypted("A=real\nB=${A}!")}
    assert container("env_file: .env", COMPOSE, copy).env == ("A=real", "B=real!")
    assert container("env_file: .env", COMPOSE, copy | {".env": b"A=laptop\nC=c"}).env == ("A=real", "B=real!", "C=c")


def test_environment_has_its_own_file_which_may_refer_to_the_base():
    files = {".env.enc": encrypted("PW=base\nUSER=ann"), ".env.live.enc": encrypted("PW=live\nURL=$USER:$PW")}
    assert from_source(service_file("environment: [PW, URL]"), files, environment="live") == (("PW=live", "URL=ann:live"), [])


def test_included_file_has_its_own_variables():
    files = {"db/db.yaml": service_file("environment: [PW]").encode(), "db/.env.enc": encrypted("PW=own")}
    assert from_source("include: [db/db.yaml]", files, {"PW": "daemon"}) == (("PW=own",), [])


@pytest.mark.parametrize("files", [{".env": b"PW=own"}, {".env.enc": encrypted("PW=own")}])
def test_own_value_beats_the_daemon_but_never_the_shell(files):
    uses = "environment: {A: $PW}"
    other = {"PW": "other"}
    assert from_source(service_file(uses), files, other) == (("A=own",), [])
    assert from_source(service_file(uses), {}, other) == (("A=other",), [])
    assert container(uses, "", files, environment=other).env == ("A=other",)


@pytest.mark.parametrize("path", [".env", ".env.enc"])
@pytest.mark.parametrize("env_file", ["", "env_file: .env"])
@pytest.mark.parametrize("rest", ["", COMPOSE])
def test_file_that_sops_has_encrypted_supplies_variables(path, env_file, rest):
    text = service_file("environment: {A: '${PW:-default}'}\n" + env_file, rest)
    env, warnings = from_source(text, {path: encrypted_earlier("PW=own")})
    assert (env[0], warnings) == ("A=own", [])


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (encrypted("PW=$UNSET"), "PW is empty"),
        (encrypted("PW=${hunter2"), "could not read the decrypted line"),
        (encrypted("PW=hunter2\nB=b").splitlines()[0], "truncated"),
    ],
    ids=["empty", "invalid", "truncated"],
)
def test_file_that_cannot_give_the_value_fails_without_quoting_it(data, message):
    with pytest.raises(StackdError, match=message) as caught:
        container("environment: {A: '${PW:-default}'}", files={".env.enc": data})
    assert "hunter2" not in f"{caught.value} {caught.value.position!r}"


def test_name_without_a_value_is_no_plain_secret():
    warnings = load(service_file("environment: [POSTGRES_PASSWORD]")).warnings
    assert [warning.code for warning in warnings] == ["spec.variable.listed_unset"]


@pytest.mark.parametrize(
    "data", [encrypted("PW=own").replace(b"=ENC", b'="ENC'), b"", b"Salted__"], ids=["quoted", "empty", "openssl"]
)
def test_unreadable_copy_is_an_error(data):
    assert problem_of(service_file(), files={".env.enc": data}).code == "spec.variable.unavailable"


MOUNTS_COPY = """
services: {web: {image: 'app:${MAJOR:-0}.$MINOR', environment: [PW], secrets: [env]}}
secrets: {env: {file: ./.env.enc}}
"""


def test_encrypted_tag_is_an_error_although_the_plain_file_has_one():
    files = {".env": b"MINOR=1", ".env.enc": encrypted("MINOR=2")}
    assert problem_of(MOUNTS_COPY, files=files).code == "spec.variable.encrypted"


def test_tag_that_only_the_mounted_copy_has_does_not_become_empty():
    assert problem_of(MOUNTS_COPY, files={".env.enc": encrypted("MINOR=2")}).code == "spec.variable.encrypted"
