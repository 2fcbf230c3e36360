"""Tests what becomes of the env files, addresses and data folders that an application has on a laptop."""

import pytest

from stackd.launch.env_files import env_files_of, merge_layers, values_in
from stackd.spec.env import dotenv
from tests.support.builders.launch import DB, DOCKERFILE, MOUNTED, WEB, Launch, mounts

READY_MADE = {"image": "ledger:1", "ports": ["80:80"]}


@pytest.mark.parametrize(
    ("web", "more", "untracked", "expected"),
    [
        (WEB, {"Dockerfile": "FROM a\nCOPY api/ ."}, ["api/.env", "ui/.env"], ["api/.env"]),
        (WEB, {"a/b/.env.example": "A="}, [], ["a/b/.env"]),
        (WEB, {"Dockerfile": "FROM a AS b\nCOPY mock.env .\nFROM a\nCOPY --from=b /o /", "mock.env": "A_KEY=1"}, [], []),
        (WEB, {}, [".env.local"], [".env"]),
        (WEB, {"app.py": "load('conf/shop.env')"}, ["conf/shop.env", "live.env"], ["conf/shop.env"]),
        (WEB, {".dockerignore": "**/.env"}, ["api/.env"], []),
        (MOUNTED, {".dockerignore": "**/.env"}, ["api/.env"], ["api/.env"]),
        (WEB, {"examples/a/.env.example": "A="}, [".env.test", "tests/.env", ".devcontainer/.env"], []),
        (READY_MADE | {"volumes": ["./conf/app.env:/app/.env"]}, {}, ["conf", "conf/app.env"], ["conf/app.env"]),
    ],
)
def test_env_file_is_asked_for_if_a_program_would_have_read_it(web, more, untracked, expected):
    assert env_files_of(Launch({"web": web}, more, untracked=untracked).application) == expected


def test_services_with_one_context_get_only_their_own_env_files():
    services = {name: WEB | {"build": {"context": ".", "dockerfile": f"{name}/Dockerfile"}} for name in ("web", "api")}
    more = {"web/Dockerfile": DOCKERFILE, "api/Dockerfile": DOCKERFILE}
    launch = Launch(services, more, untracked=["api/.env", "web/.env"])
    assert {key for key in launch.findings if ".env:" in key} == {"web.env:web/.env", "api.env:api/.env"}


def test_mounted_env_file_becomes_variables():
    web = Launch({"web": READY_MADE | {"volumes": ["./.env:/app/.env:ro"]}}, values="KEY=live").deploy()["web"]
    assert (web.task.container.env, mounts(web)) == (("KEY=live",), {})


def test_committed_env_file_in_a_folder_is_pointed_out():
    findings = Launch({"web": WEB}, {"api/.env": "A_KEY=hunter2", "ui/.env": "A=1"}).findings
    assert {key for key in findings if key.endswith("/.env")} == {"passwords:api/.env"}
    assert "hunter2" not in repr(findings)


@pytest.mark.parametrize(
    ("value", "host", "expected"),
    [
        ("http://localhost:4000/v1", "api.test", "https://api.test/v1"),
        ("ws://127.0.0.1:4000", "api.test", "wss://api.test"),
        ("http://localhost:4000/api/v1", "shop.test/api", "https://shop.test/api/v1"),
        ("http://localhost:4000", "none", "keep"),
        ("http://localhost:4000/?key=hunter2", "api.test", "keep"),
        ("http://localhost.example.org", "api.test", None),
        ("localhost:5432", "api.test", None),
    ],
)
def test_build_argument_gets_the_public_address_of_a_local_port(value, host, expected):
    web = WEB | {"build": {"context": ".", "args": {"API": value}}}
    launch = Launch({"web": web, "api": WEB | {"ports": ["4000:3000"]}, "db": DB}, answers={"api.host": host})
    finding = launch.findings.get("web.address:API")
    assert (finding and finding.proposal) == expected
    assert launch.deploy()


def test_development_mode_in_a_dockerfile_is_named_unless_it_is_replaced():
    more = {"Dockerfile": DOCKERFILE + "ENV APP_ENV development"}
    assert "APP_ENV" in Launch({"web": WEB}, more).findings["development"].text
    assert "development" not in Launch({"web": WEB | {"environment": {"APP_ENV": "production"}}}, more).findings


def test_docker_desktops_name_for_the_host_is_named_as_a_value_for_development():
    assert "DB_HOST" in Launch({"web": WEB | {"environment": {"DB_HOST": "host.docker.internal"}}}).findings["development"].text


@pytest.mark.parametrize("answer", ["/www/db", "./db", "/www/db/blank.db"])
def test_data_folder_with_a_committed_file_stays_writable(answer):
    web = READY_MADE | {"volumes": ["./db:/www/db"]}
    launch = Launch({"web": web}, {"db/blank.db": "x"}, {"web.keep:/www/db": answer})
    assert launch.findings["web.keep:/www/db"].proposal == "/www/db"
    (mount,) = launch.deploy()["web"].task.container.mounts
    assert (mount.type, mount.read_only) == ("volume", False)


def test_env_file_that_only_the_database_lists_still_reaches_the_program():
    assert "web.env:api/.env" in Launch({"web": WEB, "db": DB | {"env_file": "api/.env"}}, untracked=["api/.env"]).findings


def test_variables_of_the_override_file_are_copied_only_if_they_are_chosen():
    more = {"compose.override.yaml": "services: {web: {environment: {MODE: Docker, OPEN: 'on', A_KEY: hunter2}}}"}
    assert not Launch({"web": WEB}, more).deploy()["web"].task.container.env
    launch = Launch({"web": WEB}, more, {"web.override": "MODE"})
    assert launch.deploy()["web"].task.container.env == ("MODE=Docker",)
    assert "A_KEY" in launch.findings["web.dropped"].text


def test_question_for_a_second_host_name_says_which_local_address_it_replaces():
    findings = Launch({"web": WEB, "api": {"build": ".", "ports": ["4000:3000"]}}).findings
    assert "localhost:4000" in findings["api.host"].text
    assert "localhost" not in findings["web.host"].text


def test_name_of_a_database_driver_is_no_file():
    more = {"settings.py": 'ENGINE = "some.db.backends.sqlite3"\nNAME = "db.sqlite3"'}
    assert Launch({"web": MOUNTED}, more).findings["web.keep:/app"].proposal == "/app/db.sqlite3"


@pytest.mark.parametrize(
    ("base", "local", "expected"),
    [
        ("A=1\nB=2", "export A = 3 # mine", {"A": "3", "B": "2"}),
        ("PASSWORD=1\r\nURL=db:${PASSWORD}\r\n", "PASSWORD=2", {"PASSWORD": "2", "URL": "db:2"}),
        ("URL=db", "HOST=mine\nURL=$HOST", {"HOST": "mine", "URL": "mine"}),
        ("KEY='one\nA=2'\nA=1", "KEY='three\nfour'", {"KEY": "three\nfour", "A": "1"}),
    ],
)
def test_later_env_file_overrides_a_variable_without_repeating_it(base, local, expected):
    text = merge_layers([base, local])
    assert values_in(text.encode()) == expected
    assert sorted(name for name, _ in dotenv.statements(text) if name) == sorted(expected)
