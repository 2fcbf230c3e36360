import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from ruamel.yaml import YAML

from stackd.security.age import new_identity, recipient_of
from tests.manual.launched_shop import NEEDS, add_keys, deploy, launched_shop, set_editor
from tests.manual.machines import task_ids
from tests.manual.pages import Page, shows
from tests.manual.reader import reader_of
from tests.manual.surroundings import clone, one_service, push, service
from tests.support.images.applications import gunicorn_image, postgres_image
from tests.support.images.archives import entry, layer

PAGE = Page("guides/secrets-and-configs.md")


def read(user, path, service="shop_web"):
    return user.type(f"stackd exec {service} cat {path}")


def variables(user, service="shop_web"):
    return set(user.type(f"stackd exec {service} env").split())


@PAGE.followed("Secrets in git", "Create a secret", "Add a config file", "Rotate a secret or config")
@pytest.mark.needs(*NEEDS)
def test_secrets_and_configs_reach_tasks_and_are_rotated(tmp_path):
    def token():
        value = read(user, "/run/secrets/api_token")
        assert f"API_TOKEN={value}" in variables(user)
        assert read(user, "/etc/shop.ini") == f"token = {value}"
        return value

    with launched_shop(tmp_path) as user:
        for section in ("Secrets in git", "Create a secret"):
            user.follow(PAGE[section])
            add_keys(user, "compose.stackd.yaml", YAML().load(PAGE[section, 1].text))  # keeps the zero of an octal mode
        add_keys(user, "compose.stackd.yaml", PAGE["Add a config file"].yaml)
        user.write("ops/shop.ini", PAGE.quoted("token ="))
        user.type(PAGE.quoted("stackd config create"))
        user.write("ops/blog.yaml", one_service("base:1", configs=["settings"]) | {"configs": {"settings": {"external": True}}})
        deploy(user)
        key = read(user, PAGE.quoted("/run/secrets/key.txt"))
        assert re.fullmatch("[0-9a-f]{64}", key)
        assert shows(f"signing: ...{key}", read(user, PAGE.quoted("/run/secrets/all_keys")))
        user.type(f"git grep {key}", code=1)
        modes = user.type("stackd exec shop_web stat -Lc %u:%g:%a /run/secrets/key.txt /run/secrets/all_keys")
        assert modes.split() == ["1000:1000:400", "0:0:444"]
        assert re.fullmatch("[0-9a-f]{64}", token())
        assert "shop_web" in user.type(PAGE.quoted("stackd secret inspect"))

        user.write("ops/new-token.txt", "rotated")
        user.write("ops/shop.ini", "second")
        user.follow(PAGE["Rotate a secret or config"])
        assert token() == "rotated"
        assert read(user, "/settings", "blog_web") == "second"
        set_editor(user, "signing: edited\n")
        user.type(PAGE.quoted("stackd secret edit keys.yaml"))
        deploy(user)
        assert read(user, "/run/secrets/key.txt") == "edited"


@PAGE.followed("Change a variable", "Manage the keys", "A key for each environment")
@pytest.mark.needs(*NEEDS, "sops")
def test_variables_are_edited_read_by_sops_and_restricted_to_those_bound_to_their_key(tmp_path):
    with launched_shop(tmp_path) as user:
        database = task_ids(user, "shop_db")
        images = user.images("shop_web")
        set_editor(user, "DB_PASSWORD=of-production\nPAYMENT_KEY=edited\nNAME=readable\n")
        user.follow(PAGE["Change a variable"])
        user.type("stackd sync shop --wait")
        assert "PAYMENT_KEY=edited" in variables(user)
        assert task_ids(user, "shop_db") == database
        assert user.images("shop_web") == images

        user.type(PAGE.quoted("stackd secret encrypt .env.production.enc --plain"))
        user.type("grep NAME=readable .env.production.enc")
        user.type(PAGE.quoted("stackd secret keygen --new"))
        key = new_identity()
        user.type(re.sub(r"age1\w+", recipient_of(key), PAGE["Manage the keys"].command()))
        assert "edited" in user.type(f"SOPS_AGE_KEY={key} sops -d {PAGE.quoted('--input-type')} .env.production.enc")

        user.follow(PAGE["A key for each environment"])
        user.type("stackd sync shop --wait")
        assert "PAYMENT_KEY=edited" in variables(user)
        user.type("stackd user add ben --role deployer --stacks copy --out ~/ben.json")
        user.type("stackd secret keygen --environment preview; stackd secret bind preview --user ben")
        user.write("copy/stack.yaml", one_service("base:1", environment={"KEY": "${PAYMENT_KEY}"}))
        user.type("cp .env.production.enc ~/copy/.env.enc")
        apply = "stackd apply -f ~/copy --context ~/ben.json"
        assert "stackd secret bind production" in user.attempt(apply).stdout
        user.type(PAGE.quoted("stackd secret bind production --user"))
        user.type(apply)
        assert "KEY=edited" in variables(user, "copy_web")


@PAGE.followed("Encrypt an env file")
@pytest.mark.needs("git")
def test_env_files_are_encrypted_without_launch(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        user.image("app:1.4")
        clone(user)
        user.write("live.env", "TAG=1.4\nPIN=confidential-too\n")
        user.follow(PAGE["Encrypt an env file"])
        user.write("ops/app.env", "TOKEN=confidential\n")
        user.type(PAGE.quoted("stackd secret encrypt app.env"))
        user.write("ops/shop.yaml", one_service("app:${TAG}", env_file="app.env", environment={"CODE": "${PIN}"}))
        push(user)
        user.type("stackd source add shop --git ~/git/ops.git; stackd sync --wait")
        assert {"TOKEN=confidential", "CODE=confidential-too"} <= variables(user)
        user.type("git grep confidential", code=1)


DATABASE_CLIENT = b"""
import contextlib, os, psycopg2

def application(environ, start_response):
    login = {"host": "db", "dbname": "postgres", "user": os.environ["DB_USER"], "password": os.environ["DB_PASSWORD"]}
    with contextlib.closing(psycopg2.connect(**login)) as database, database, database.cursor() as cursor:
        cursor.execute("insert into orders values (1) returning session_user || ' as ' || current_user")
        body = cursor.fetchone()[0].encode()
    start_response("200 OK", [])
    return [body]
"""


@PAGE.followed("Change a database's password")
@pytest.mark.needs("git", "haproxy", "postgres", "applications")
@pytest.mark.timeout(900)
def test_a_second_role_changes_the_password_without_a_failed_request(tmp_path):
    def visit():
        curl = ["curl", "-sSf", "--noproxy", "*", "--max-time", "30", "-H", "Host: shop.test", "http://127.0.0.1/"]
        done = subprocess.run([*user.manager.host_of.enter, *curl], capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    def send_requests():
        while not is_done.wait(0.1):
            answers.append(visit())

    def log_in_as_before():
        return user.attempt("stackd exec shop_db psql -c '' postgresql://shop:old-password@db/postgres")

    heading = "Change a database's password"
    with reader_of(tmp_path, environment={}) as user:
        user.manager.load_image(postgres_image())
        user.manager.load_image(gunicorn_image("shop:1", layer(entry("app/shop.py", DATABASE_CLIENT, mode=0o644))))
        ready = {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "start_period": "2m"}
        db = service("postgres:15", environment={"POSTGRES_PASSWORD": "example"}, healthcheck=ready)
        web = service(
            "shop:1",
            command=["gunicorn", "--bind", "0.0.0.0:8000", "shop:application"],
            environment={"DB_USER": "${DB_USER}", "DB_PASSWORD": "${DB_PASSWORD}"},
            **{"x-stackd": {"route": {"host": "shop.test", "port": 8000, "tls": "off"}}},
        )
        clone(user)
        user.write("ops/shop/stack.yaml", {"services": {"web": web, "db": db}})
        user.write("ops/.stackd.yaml", {"environments": {"production": {}}})
        user.type("cd shop; stackd node update --entry on self; stackd secret keygen")
        set_editor(user, "DB_USER=shop\nDB_PASSWORD=old-password\n")
        user.type("stackd secret edit .env.production.enc")
        push(user)
        user.type("stackd source add ops --git ~/git/ops.git --environment production; stackd sync --wait")
        prepare = (
            "create role shop login password 'old-password'; create table orders (n int); alter table orders owner to shop"
        )
        user.type(f'stackd exec shop_db psql -U postgres -c "{prepare}"')
        user.until(lambda: visit() == "shop as shop", "the shop answers")
        assert log_in_as_before().returncode == 0

        answers, is_done = [], threading.Event()
        with ThreadPoolExecutor(1) as visitors:
            sending = visitors.submit(send_requests)
            try:
                user.follow(PAGE[heading, 0])
                set_editor(user, "DB_USER=shop_2\nDB_PASSWORD=new-password\n")
                user.follow(PAGE[heading, 1])
                user.follow(PAGE[heading, 2])
                before = len(answers)
                user.until(lambda: len(answers) > before + 5, "requests follow the revocation")
            finally:
                is_done.set()
            sending.result()
        assert set(answers) == {"shop as shop", "shop_2 as shop"}
        assert log_in_as_before().returncode != 0
