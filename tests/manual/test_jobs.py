import pytest

from tests.manual.pages import Page
from tests.manual.prebuilt_shop import PrebuiltShop, merge
from tests.manual.reader import IDLE, reader_of
from tests.manual.surroundings import service
from tests.support.images.applications import postgres_image

PAGE = Page("guides/jobs.md")
SHOP = "registry.example.org/shop:1.4"


@PAGE.followed("Run a job on a schedule", "Run a job now")
@pytest.mark.needs("git")
def test_a_scheduled_job_is_run_by_hand_and_stopped(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        shop = PrebuiltShop(user)
        merge(shop.overlay, PAGE["Run a job on a schedule"].yaml)
        shop.launch("1.4", manage="echo 7 orders")
        assert user.type(PAGE.quoted("stackd validate --git")).count("02:30") == 3
        assert not user.manager.history("shop_reindex")
        assert "7 orders" in user.follow(PAGE["Run a job now"], 0)
        assert "7 orders" in user.type(PAGE.quoted("stackd logs shop_report"))
        listed = user.type(PAGE.quoted("stackd service ls"))
        assert PAGE["Run a job on a schedule", 1].shown_in(listed, "   ", "41s, 15 hours ago", "9 hours")

        shop.release("1.5", manage=IDLE)
        user.follow(PAGE["Run a job now"], 1)
        user.until(lambda: user.images("shop_report"), "the job runs")
        user.follow(PAGE["Run a job now"], 2)
        user.until(lambda: not user.images("shop_report"), "the job is stopped")


@PAGE.followed("Run a command with a service's settings")
@pytest.mark.needs("postgres", "applications")
def test_commands_get_a_terminal_a_dump_and_the_volumes_of_a_service(tmp_path):
    commands = PAGE["Run a command with a service's settings"]
    with reader_of(tmp_path, environment={}) as user:
        user.image(SHOP, f"touch /uploads/upload; {IDLE}", {"manage.py": 'test -t 0 && echo "$1 of $SITE" || cat'})
        user.manager.load_image(postgres_image())
        web = service(SHOP, volumes=["uploads:/uploads"], environment={"SITE": "shop"})
        ready = {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "start_period": "2m"}
        db = service("postgres:15", environment={"POSTGRES_PASSWORD": "example"}, healthcheck=ready)
        user.write("shop.yaml", {"services": {"web": web, "db": db}, "volumes": {"uploads": {}}})
        user.type("stackd apply -f shop.yaml")
        assert "shell of shop" in user.type(f"script -qec '{commands.command(0)}' /dev/null")
        user.write("dump.sql", "create table orders (n int);")
        assert "create table orders" in user.follow(commands, 1)
        assert "CREATE TABLE" in user.type(PAGE.quoted("stackd exec -i"))
        assert "upload" in user.follow(commands, 2)
