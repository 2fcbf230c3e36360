"""Tests that a generated password reaches all its uses, or that none is generated."""

import json

import pytest

from stackd.launch import env_files
from stackd.launch.application import FirstLaunch
from stackd.launch.routine import routine_subject
from tests.support.builders.launch import DB, WEB, Launch

FIRST = FirstLaunch(b"seed")
DATA = {"volumes": ["files:/var/lib/postgresql/data"]}
LITERAL = {
    "web": WEB | {"environment": ["URL=postgres://shop:shop@db/shop", "OTHER=postgres://shop:shop@far.example.org/shop"]},
    "db": DB | DATA | {"environment": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": "shop"}},
}


def deployed(launch):
    """Return each service's container, once production's variables have the answers' values."""
    texts = {path: data.decode() for path, data in launch.values.items()}
    for finding in launch.findings.values():
        for (path, name), value in finding.variables.items():
            texts[path] = env_files.with_value(texts.get(path, ""), name, value)
    stack = launch.deploy({env_files.own_version(path, "production"): text for path, text in texts.items()})
    return {name: service.task.container for name, service in stack.items()}


def variables(launch):
    return {name: dict(entry.split("=", 1) for entry in container.env) for name, container in deployed(launch).items()}


def test_literal_is_replaced_in_its_url_and_nowhere_else():
    launch = Launch(LITERAL, first=FIRST)
    found = variables(launch)
    password = found["db"]["POSTGRES_PASSWORD"]
    assert len(password) > 24
    assert found["db"]["POSTGRES_USER"] == "shop"
    assert found["web"]["URL"] == f"postgres://shop:{password}@db/shop"
    assert found["web"]["OTHER"] == "postgres://shop:shop@far.example.org/shop"
    assert password not in repr(launch.findings)


@pytest.mark.parametrize(
    ("reference", "values"),
    [
        ("${DB_PASSWORD}", "DB_PASSWORD="),
        ("${DB_PASSWORD:?}", "DB_PASSWORD="),
        ("$DB_PASSWORD", "DB_PASSWORD=changeme"),
        ("${DB_PASSWORD:-laptop}", "A=b"),
    ],
)
def test_variable_gets_the_password_without_a_key_in_the_overlay(reference, values):
    web = WEB | {"environment": {"URL": f"postgres://shop:{reference}@db:5432/shop"}}
    launch = Launch({"web": web, "db": DB | {"environment": {"POSTGRES_PASSWORD": reference}}}, values=values, first=FIRST)
    found = variables(launch)
    assert len(found["db"]["POSTGRES_PASSWORD"]) > 24
    assert found["web"]["URL"] == f"postgres://shop:{found['db']['POSTGRES_PASSWORD']}@db:5432/shop"
    assert not launch.findings["passwords"].edits
    assert "empty" not in launch.findings


def test_placeholder_that_several_logins_share_is_replaced_only_for_the_stacks_own():
    names = ("POSTGRES_PASSWORD", "FIRST_SUPERUSER_PASSWORD", "SMTP_PASSWORD", "SECRET_KEY")
    values = "".join(f"{name}=changethis\n" for name in names) + "URL=postgres://a:${POSTGRES_PASSWORD}@db\n"
    reader = {"env_file": ".env"}
    found = variables(Launch({"web": WEB | reader, "db": DB | reader}, values=values, first=FIRST))
    database, admin, mail, key = (found["web"][name] for name in names)
    assert (mail, key) == ("changethis", "changethis")
    assert len({database, admin, mail}) == 3
    assert (found["db"]["POSTGRES_PASSWORD"], found["web"]["URL"]) == (database, f"postgres://a:{database}@db")


def test_commands_and_health_checks_follow():
    services = {
        "web": WEB | {"environment": {"DB_PASSWORD": "shop", "QUEUE": "redis://:r3d1s@redis:6379"}},
        "redis": {"image": "redis:7", "command": ["redis-server", "--requirepass", "r3d1s"]},
        "db": {
            "image": "mysql:8",
            "environment": {"MYSQL_ROOT_PASSWORD": "top", "MYSQL_PASSWORD": "shop"},
            "healthcheck": {"test": ["CMD", "mysqladmin", "ping", "-ushop", "-pshop"]},
        },
    }
    launch = Launch(services, first=FIRST)
    found = variables(launch)
    containers = deployed(launch)
    password = found["db"]["MYSQL_PASSWORD"]
    assert found["web"]["DB_PASSWORD"] == password != "shop"
    assert found["db"]["MYSQL_ROOT_PASSWORD"] not in ("top", password)
    assert containers["db"].healthcheck.test[-2:] == ("-ushop", f"-p{password}")
    assert found["web"]["QUEUE"] == f"redis://:{containers['redis'].command[-1]}@redis:6379"
    assert "r3d1s" not in repr(containers)


def test_committed_secret_file_gives_way_to_a_generated_variable():
    database = DB | {"secrets": ["key"], "environment": {"POSTGRES_PASSWORD_FILE": "/run/secrets/key"}}
    compose = {"services": {"web": WEB | {"secrets": ["key"]}, "db": database}, "secrets": {"key": {"file": "key.txt"}}}
    launch = Launch({}, {"compose.yaml": json.dumps(compose), "key.txt": "db-5k2\n"}, first=FIRST)
    assert len(launch.findings["passwords"].variables[".env", "SECRET_FILE_KEY"]) > 24
    assert "passwords:key.txt" not in launch.findings
    assert deployed(launch)["db"].secrets


def test_admin_login_is_generated_unless_it_is_switched_off():
    on = Launch({"web": WEB | {"environment": {"ADMIN_USERNAME": "ann", "ADMIN_PASSWORD": "test123"}}}, first=FIRST)
    assert len(variables(on)["web"]["ADMIN_PASSWORD"]) > 24
    off = Launch({"web": WEB | {"environment": {"ADMIN_USERNAME": "", "ADMIN_PASSWORD": ""}}}, first=FIRST)
    assert "passwords" not in off.findings


@pytest.mark.parametrize(
    ("client", "name", "value"),
    [
        ({}, "KEYCLOAK_PASSWORD", "{}"),
        ({}, "KEYCLOAK_ADMIN_PASSWORD", "{}"),
        ({"SSO_URL": "http://login:8080"}, "SSO_PASSWORD", "{}"),
        ({}, "SSO_URL", "http://admin:{}@login:8080"),
    ],
)
def test_program_that_logs_in_as_an_admin_gets_the_new_password(client, name, value):
    others = {"KEYCLOAK_DB_PASSWORD": "admin", "DEMO_PASSWORD": "admin"}
    login = {
        "image": "quay.io/keycloak/keycloak:26",
        "environment": {"KC_BOOTSTRAP_ADMIN_PASSWORD": "admin"},
        "healthcheck": {"test": "curl -fu admin:admin localhost:8080"},
    }
    web = WEB | {"environment": client | others | {name: value.format("admin")}}
    launch = Launch({"web": web, "login": login}, first=FIRST)
    found = variables(launch)
    password = found["login"]["KC_BOOTSTRAP_ADMIN_PASSWORD"]
    assert len(password) > 24
    assert found["web"][name] == value.format(password)
    assert others.items() <= found["web"].items()
    assert f" admin:{password} " in deployed(launch)["login"].healthcheck.test[-1]


def test_admin_password_stays_if_a_committed_file_logs_in_with_it():
    grafana = {"image": "grafana/grafana:11", "environment": {"GF_SECURITY_ADMIN_PASSWORD": "admin"}}
    launch = Launch({"web": WEB, "grafana": grafana}, {"plots.py": "get('http://admin:admin@grafana:3000')"}, first=FIRST)
    assert "plots.py has it too" in launch.findings["grafana.kept-password:GF_SECURITY_ADMIN_PASSWORD"].text


def test_another_compose_file_with_the_password_does_not_keep_it():
    more = {"ci.yml": "services:\n  db:\n    environment:\n      POSTGRES_PASSWORD: shop\n"}
    assert variables(Launch(LITERAL, more, first=FIRST))["db"]["POSTGRES_PASSWORD"] != "shop"


@pytest.mark.parametrize(
    ("changes", "more", "volumes", "cause"),
    [
        ({}, {}, {"shop_files"}, "may have data"),
        ({"db": LITERAL["db"] | {"volumes": ["/srv/db:/var/lib/postgresql/data"]}}, {}, (), "may have data"),
        ({"web": WEB}, {}, (), "no other service gets it"),
        ({}, {"alembic.ini": "url = postgres://shop:shop@db/shop"}, (), "alembic.ini has it too"),
        ({}, {"knexfile.js": "connection: {host: 'db', password: 'shop'}"}, (), "knexfile.js has it too"),
        (
            {"plots": {"image": "grafana/grafana:11", "volumes": ["./plots:/etc/grafana/provisioning:ro"]}},
            {"plots/datasources/shop.yml": "url: db:5432\nsecureJsonData:\n  password: shop\n"},
            (),
            "shop.yml has it too",
        ),
        ({"tool": {"image": "tool:1", "environment": {"LOGIN_PASSWORD": "shop"}}}, {}, (), "may be another login"),
    ],
)
def test_password_stays_with_its_reason_if_a_change_could_lock_a_program_out(changes, more, volumes, cause):
    launch = Launch(LITERAL | changes, more, first=FirstLaunch(b"seed", frozenset(volumes)))
    assert cause in launch.findings["db.kept-password:POSTGRES_PASSWORD"].text
    assert variables(launch)["db"]["POSTGRES_PASSWORD"] == "shop"


@pytest.mark.parametrize(
    "options", [{"answers": {"passwords": "no"}, "first": FIRST}, {"is_deployed": True, "first": FIRST}, {}]
)
def test_password_stays_if_declined_deployed_or_launched_before(options):
    assert variables(Launch(LITERAL, **options))["db"]["POSTGRES_PASSWORD"] == "shop"


def test_password_in_a_volume_that_cannot_be_listed_changes_only_on_request():
    unlisted = FirstLaunch(b"seed", why_unlisted="that needs --server")
    launch = Launch(LITERAL, first=unlisted)
    assert "can't be listed: that needs --server" in launch.findings["passwords"].text
    assert not routine_subject(launch.findings["passwords"]), "it isn't folded away"
    assert variables(launch)["db"]["POSTGRES_PASSWORD"] == "shop"
    assert variables(Launch(LITERAL, answers={"passwords": "yes"}, first=unlisted))["db"]["POSTGRES_PASSWORD"] != "shop"
    without_volume = LITERAL | {"db": LITERAL["db"] | {"volumes": []}}
    assert Launch(without_volume, first=unlisted).findings["passwords"].answer == "yes"


def test_password_that_the_user_has_chosen_stays():
    reader = {"env_file": ".env"}
    launch = Launch({"web": WEB | reader, "db": DB | reader}, values="POSTGRES_PASSWORD=kT93-ocean", first=FIRST)
    assert not [key for key in launch.findings if "password" in key]


def test_new_variable_does_not_reach_a_reader_of_the_env_file():
    mysql = {"image": "mysql:8", "environment": {"MYSQL_ROOT_PASSWORD": "top", "MYSQL_PASSWORD": "$DB_PASSWORD"}}
    found = variables(Launch({"web": WEB | {"env_file": ".env"}, "db": mysql}, values="DB_PASSWORD=kT93-ocean", first=FIRST))
    assert len(found["db"]["MYSQL_ROOT_PASSWORD"]) > 24
    assert not found["web"]["MYSQL_ROOT_PASSWORD"]


def test_program_gets_no_root_password_beside_its_own_account():
    mysql = {"image": "mysql:8", "environment": {"MYSQL_ROOT_PASSWORD": "$ROOT", "MYSQL_PASSWORD": "$DB_PASSWORD"}}
    more = {"config/database.php": "env('DB_PASSWORD')", "app.py": "root = '/'"}
    launch = Launch({"web": WEB, "db": mysql}, more, values="ROOT=a\nDB_PASSWORD=b\nKEY=c", untracked=[".env"])
    found = variables(launch)
    assert [found["web"][name] for name in ("ROOT", "DB_PASSWORD", "KEY")] == ["", "b", "c"]
    assert found["db"]["MYSQL_ROOT_PASSWORD"] == "a"


@pytest.mark.parametrize(("code", "expected"), [("", ""), ("os.environ['PLOTS_LOGIN']", "a")])
def test_program_gets_no_password_of_another_programs_admin_unless_its_code_names_it(code, expected):
    grafana = {"image": "grafana/grafana:11", "environment": {"GF_SECURITY_ADMIN_PASSWORD": "${PLOTS_LOGIN}"}}
    launch = Launch({"web": WEB, "grafana": grafana}, {"app.py": code}, values="PLOTS_LOGIN=a", untracked=[".env"])
    assert variables(launch)["web"]["PLOTS_LOGIN"] == expected


@pytest.mark.parametrize(
    ("other", "name"),
    [
        (DB | {"env_file": ".env"}, "SENTRY_DSN"),
        (DB | {"environment": {"POSTGRES_PASSWORD": "$PGPASSWORD"}}, "PGPASSWORD"),
        (DB | {"environment": ["POSTGRES_PASSWORD"]}, "POSTGRES_PASSWORD"),
        ({"image": "minio/minio", "environment": {"MINIO_ROOT_PASSWORD": "$AWS_SECRET_ACCESS_KEY"}}, "AWS_SECRET_ACCESS_KEY"),
        ({"image": "mysql:8", "environment": {"MYSQL_ROOT_PASSWORD": "$DB_PASS", "MYSQL_PASSWORD": "$DB_PASS"}}, "DB_PASS"),
        ({"build": ".", "environment": {"OPENAI_API_KEY": "$OPENAI_API_KEY"}}, "OPENAI_API_KEY"),
    ],
)
def test_program_gets_the_variables_that_its_libraries_may_read(other, name):
    launch = Launch({"web": WEB, "other": other}, values=f"{name}=kT93-ocean", untracked=[".env"])
    assert variables(launch)["web"][name] == "kT93-ocean"
