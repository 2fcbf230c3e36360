import re

import pytest

from stackd.security.age import new_identity, recipient_of
from tests.manual.pages import Page, shows
from tests.manual.reader import reader_of
from tests.manual.surroundings import clone, one_service, push

PAGE = Page("guides/secrets-and-configs.md")
API = "registry.example.com/shop/api:1.4"


@PAGE.followed(
    "Create a secret",
    "Set the path and permissions",
    "Pass a secret as an environment variable",
    "Add a config file",
    "Put a secret into a config",
    "Rotate a secret or config",
)
def test_secrets_and_configs_reach_tasks_and_are_rotated(tmp_path):
    def password():
        value = user.type("stackd exec file_db sh -c 'cat $POSTGRES_PASSWORD_FILE'")
        assert f"DB_PASSWORD={value}\n" in user.type("stackd exec variable_api env")
        assert user.type("stackd exec template_api cat /etc/shop.ini") == f"[database]\npassword = {value}\n"
        return value

    with reader_of(tmp_path, environment={}) as user:
        for image in ("postgres:15", "nginx:1.27", API):
            user.image(image)
        user.write("stacks/nginx.conf", "first")
        user.type("cd stacks; echo key | stackd secret create signing_key -")
        user.follow(PAGE["Create a secret"])
        user.type(PAGE.quoted("stackd config create"))
        user.write("stacks/file.yaml", PAGE["Create a secret", 1])
        user.write("stacks/mode.yaml", PAGE["Set the path and permissions"])
        user.write("stacks/variable.yaml", PAGE["Pass a secret as an environment variable"])
        user.write("stacks/template.yaml", PAGE["Put a secret into a config"])
        user.write("stacks/own.yaml", PAGE["Add a config file"])
        user.write("stacks/shared.yaml", PAGE["Add a config file"], {"file: ./nginx.conf": PAGE.quoted("external: true")})
        user.type("stackd apply -f .")
        assert re.fullmatch("[0-9a-f]{64}", password())
        assert user.type("stackd exec mode_api stat -Lc %u:%g:%a /run/secrets/key.pem") == "1000:1000:400\n"
        assert "file_db" in user.type(PAGE.quoted("stackd secret inspect"))

        user.write("stacks/new-password.txt", "rotated")
        user.write("stacks/nginx.conf", "second")
        user.follow(PAGE["Rotate a secret or config"])
        assert password() == "rotated"
        for stack, text in (("own", "first"), ("shared", "second")):
            assert user.type(f"stackd exec {stack}_proxy cat /etc/nginx/conf.d/default.conf") == text


@PAGE.followed(
    "Secrets in git", "Edit an encrypted file", "Commit the variables of `.env`", "Encrypt an env file", "Manage the keys"
)
@pytest.mark.needs("git", "sops")
def test_encrypted_files_are_deployed_from_git_edited_and_read_by_sops(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        user.image(API)
        clone(user)
        user.follow(PAGE["Secrets in git"])
        user.follow(PAGE["Secrets in git", 1])
        user.write("ops/app.env", "TOKEN=confidential\n")
        user.follow(PAGE["Encrypt an env file"])
        user.write("ops/.gitignore", ".env\n")
        user.write("ops/.env", "TAG=1.4\nPIN=confidential-too\n")
        user.follow(PAGE["Commit the variables of `.env`"])
        image = API.replace("1.4", "${TAG}")
        stack = one_service(image, secrets=["db_settings", "db_password"], env_file="app.env", environment={"CODE": "${PIN}"})
        user.write("ops/shop.yaml", stack | PAGE["Secrets in git", 2].yaml)
        push(user)
        user.type("stackd source add ops --git ~/git/ops.git; stackd sync --wait")
        password = user.type("stackd exec shop_web cat /run/secrets/db_password")
        assert re.fullmatch("[0-9a-f]{64}", password)
        assert shows(f"password: ...{password}", user.type("stackd exec shop_web cat /run/secrets/db_settings"))
        assert {"TOKEN=confidential", "CODE=confidential-too"} <= set(user.type("stackd exec shop_web env").split())
        user.type(f"git grep -e {password} -e confidential", code=1)

        user.type(f"export EDITOR='sed -i s/{password}/edited/'")
        user.follow(PAGE["Edit an encrypted file"])
        user.type(PAGE.quoted("stackd secret keygen --new"))
        key = new_identity()
        user.type(re.sub(r"age1\w+", recipient_of(key), PAGE["Manage the keys"].command()))
        assert "edited" in user.type(f"SOPS_AGE_KEY={key} sops -d db.yaml")
        push(user)
        user.type("stackd sync --wait")
        assert user.type("stackd exec shop_web cat /run/secrets/db_password") == "edited"


@PAGE.followed("A key for each environment")
@pytest.mark.needs("git")
def test_a_file_of_an_environment_opens_only_for_those_who_are_bound_to_its_key(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        user.image(API)
        clone(user)
        user.write("ops/.stackd.yaml", {"environments": {"production": {}, "preview": {}}})
        push(user)
        user.type("stackd source add production --git ~/git/ops.git --environment production")
        for name in ("shop-preview", "shop-plan"):
            user.type(f"stackd user add {name} --role deployer --stacks 'shop-pr-*' --out ~/{name}.json")
        for name in ("production", "preview"):
            user.write(f"ops/shop/{name}.secrets.yaml", f"token: of {name}\n")
        secrets = {"token": {"file": "./${STACKD_ENVIRONMENT}.secrets.yaml#token"}}
        user.write("ops/shop/stack.yaml", one_service(API, secrets=["token"]) | {"secrets": secrets})
        user.follow(PAGE["A key for each environment"])
        push(user)
        apply = "stackd apply -f shop -p shop-pr-1 --context ~/shop-preview.json --environment"
        assert "stackd secret bind production" in user.attempt(f"{apply} production").stdout
        user.type(f"{apply} preview; stackd sync --wait")
        assert user.type("stackd exec shop_web cat /run/secrets/token") == "of production"
        assert user.type("stackd exec shop-pr-1_web cat /run/secrets/token") == "of preview"
