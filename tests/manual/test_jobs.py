import pytest

from tests.manual.pages import Page
from tests.manual.reader import IDLE, reader_of
from tests.manual.surroundings import service
from tests.support.images.applications import postgres_image

PAGE = Page("guides/jobs.md")
SHOP = "registry.example.org/shop:1.4"


@PAGE.followed("Run a job on a schedule", "Run a job now")
def test_a_scheduled_job_is_run_by_hand_and_stopped(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        user.image(SHOP, programs={"report": "echo 7 orders"})
        user.write("shop.yaml", PAGE["Run a job on a schedule"])
        assert user.type("stackd validate -f shop.yaml").count("02:30") == 3
        user.type("stackd apply -f shop.yaml")
        assert not user.manager.history("shop_reindex")
        assert "7 orders" in user.follow(PAGE["Run a job now"], 0)
        assert "7 orders" in user.type(PAGE.quoted("stackd logs shop_report"))
        listed = user.type(PAGE.quoted("stackd service ls"))
        assert PAGE["Run a job on a schedule", 1].shown_in(listed, "   ", "41s, 15 hours ago", "9 hours")

        user.image(SHOP, programs={"report": IDLE})
        user.follow(PAGE["Run a job now"], 1)
        user.until(lambda: user.images("shop_report"), "the job runs")
        user.follow(PAGE["Run a job now"], 2)
        user.until(lambda: not user.images("shop_report"), "the job is stopped")


@PAGE.followed("Run a command with a service's settings")
@pytest.mark.needs("postgres", "applications")
def test_commands_get_a_terminal_a_dump_and_the_volumes_of_a_service(tmp_path):
    commands = PAGE["Run a command with a service's settings"]
    with reader_of(tmp_path, environment={}) as user:
        user.image(SHOP, f"touch /data/upload; {IDLE}", {"manage.py": 'test -t 0 && echo "$1 of $SITE" || cat'})
        user.manager.load_image(postgres_image())
        web = service(SHOP, volumes=["data:/data"], environment={"SITE": "shop"})
        ready = {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "start_period": "2m"}
        db = service("postgres:15", environment={"POSTGRES_PASSWORD": "example"}, healthcheck=ready)
        user.write("shop.yaml", {"services": {"web": web, "db": db}, "volumes": {"data": {}}})
        user.type("stackd apply -f shop.yaml")
        assert "shell of shop" in user.type(f"script -qec '{commands.command(0)}' /dev/null")
        user.write("dump.sql", "create table orders (n int);")
        assert "create table orders" in user.follow(commands, 1)
        assert "CREATE TABLE" in user.type(PAGE.quoted("stackd exec -i"))
        assert "upload" in user.follow(commands, 2)
