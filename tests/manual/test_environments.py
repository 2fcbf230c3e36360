import pytest

from tests.manual.launched_shop import NEEDS, add_keys, launched_shop, set_editor
from tests.manual.machines import task_ids
from tests.manual.pages import Page
from tests.manual.reader import reader_of
from tests.manual.surroundings import push, service
from tests.support.images.applications import postgres_image

PAGE = Page("guides/environments.md")
COPY = "Copy production's data to staging"


@PAGE.followed("Add staging", "Overlays", "Promotion", "Staging on another cluster")
@pytest.mark.needs(*NEEDS)
def test_a_commit_goes_through_staging_to_production(tmp_path):
    with launched_shop(tmp_path) as user:
        add_keys(user, ".stackd.yaml", PAGE["Add staging"].yaml)
        user.write(f"ops/{PAGE.quoted('compose.stackd.staging')}", PAGE["Add staging", 1])
        set_editor(user, "DB_PASSWORD=of-staging\n")
        user.follow(PAGE["Add staging", 2])
        assert "DB_PASSWORD=of-staging" in user.type("stackd exec shop-staging_web env")
        assert "LOG: debug" in user.follow(PAGE["Overlays"], 0)
        assert "~ shop_web  environment.LOG\n" in user.follow(PAGE["Overlays"], 1, 2)  # outside a terminal, without values

        user.follow(PAGE["Promotion"])
        user.write("ops/page", "second")
        user.write(f"ops/{PAGE.quoted('compose.stackd.production')}", {"services": {"web": {"deploy": {"replicas": 2}}}})
        commit = push(user)
        user.type("stackd user add ci --role deployer | stackd context add staging -")
        user.follow(PAGE["Staging on another cluster"])
        assert user.type("git -C ~/git/ops.git rev-parse production").strip() == commit
        user.until(lambda: "must stay healthy" in str(user.manager.status().problems), "production waits")
        assert user.get("-k https://staging.localhost") == "second"
        assert user.get("-k https://shop.localhost") == "first"

        assert "~ update shop_web" in user.follow(PAGE["Promotion", 1])
        assert user.get("-k https://shop.localhost") == "second"
        assert user.images("shop_web") == user.images("shop-staging_web") * 2


@PAGE.followed(COPY)
@pytest.mark.needs("restic", "postgres", "applications")
def test_staging_gets_the_rows_and_the_uploads_of_production_which_keeps_running(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        user.image("app:1")
        user.manager.load_image(postgres_image())
        ready = {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "start_period": "2m"}
        services = {
            "web": service("app:1", volumes=["uploads:/uploads"]),
            "db": service("postgres:15", environment={"POSTGRES_PASSWORD": "example"}, healthcheck=ready),
        }
        user.write("shop/stack.yaml", {"services": services, "volumes": {"uploads": {}}})
        user.write("shop/stack.staging.yaml", {"services": {"web": {"environment": {"LOG": "debug"}}}})
        user.type("stackd apply -f shop; stackd apply -f shop --environment staging --suffix -staging")
        copy_rows(user, PAGE[COPY].command())
        copy_uploads(user, PAGE[COPY, 1])


def copy_rows(user, command):
    for stack in ("shop", "shop-staging"):
        user.type(f"stackd exec {stack}_db psql -U postgres -c \"create table orders as select '{stack}' as name\"")
    assert "pg_dump: error" in user.type(command.replace(" -c ", " -c missing "), code=1)
    user.type(command)
    assert user.type("stackd exec shop-staging_db psql -U postgres -Atc 'table orders'").split() == ["shop"]


def copy_uploads(user, commands):
    user.type("echo example | stackd backup target add offsite ~/offsite")
    user.type("stackd exec shop_web touch /uploads/saved; stackd volume backup shop_uploads")
    user.type("stackd exec shop_web touch /uploads/later")
    user.type("stackd exec shop-staging_web touch /uploads/own")
    production = task_ids(user, "shop_web")

    refusal = user.follow(commands, 3, code=1)
    assert commands.command(1) in refusal
    assert commands.command(2) in refusal
    user.follow(commands)
    assert user.type("stackd exec shop-staging_web ls /uploads").split() == ["saved"]
    assert user.type("stackd exec shop_web ls /uploads").split() == ["later", "saved"]
    assert task_ids(user, "shop_web") == production
    assert not user.manager.status().problems


@PAGE.followed("Load seed data")
def test_seed_data_is_loaded_only_by_the_first_release(tmp_path):
    def release(version):
        user.image(f"shop:{version}", programs={"manage.py": 'echo "ran $1"'})
        migrate = {"image": f"shop:{version}", "restart": "no", "x-stackd": {"executor": "container"}}
        web = {"image": f"shop:{version}", "depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
        user.write("shop.yaml", {"services": {"migrate": migrate, "web": web}})
        user.type("stackd apply -f shop.yaml -f seed.yaml -p shop-pr-7 --preview 1d")
        log = user.type("stackd logs shop-pr-7_migrate")
        return log.count("ran migrate"), log.count("ran loaddata")

    with reader_of(tmp_path) as user:
        user.write("seed.yaml", PAGE["Load seed data"])
        assert [release(1), release(2)] == [(1, 1), (2, 1)]
