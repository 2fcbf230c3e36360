import pytest

from tests.integration.first_hour.shop_owner import NEEDS, shop_owner
from tests.manual.machines import task_ids
from tests.manual.pages import Block, Page, shows
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import admin_tools, running, service

PAGE = Page("guides/everyday-commands.md")


@PAGE.followed("Work from a laptop")
def test_a_stack_is_run_from_a_laptop_with_the_commands_of_the_table(tmp_path):
    def run(command):
        return user.type(f"unset STACKD_DATA_DIR; {PAGE.quoted(command)}")

    with reader_of(tmp_path, environment={}) as user:
        admin_tools(user)
        user.image("app:1", f"echo started; {serving('hello', 5432)}")
        user.follow(PAGE["Work from a laptop"], 0, 1)
        assert shows("ann ... admin", user.type(f"unset STACKD_DATA_DIR; {PAGE['Work from a laptop'].command(2)}"))

        web = service("app:1", **{"x-stackd": {"route": "shop.test:5432"}})
        user.write("shop/compose.yaml", {"services": {"web": web, "db": service("app:1")}})
        user.type("cd shop")
        assert "2 to create" in run("stackd plan -f .")
        assert not user.manager.services()
        run("stackd apply .")
        assert "shop_web" in run("stackd ps shop")
        assert "shop.test" in run("stackd route ls")
        with running(user, PAGE.quoted("stackd logs -f web")) as output:
            user.until(lambda: "started" in output(), "the log is shown")
        with running(user, PAGE.quoted("stackd port-forward"), 15432):
            assert user.get("127.0.0.1:15432") == "hello"

        before = task_ids(user, "shop_web")
        run("stackd restart shop")
        assert task_ids(user, "shop_web") - before
        run("stackd stop shop")
        assert not user.manager.running_tasks()
        run("stackd start shop")
        run("stackd wait shop")
        assert len(user.manager.running_tasks()) == 2
        run("stackd stack rm shop")
        user.until(lambda: not user.manager.services(), "the stack is removed")


@pytest.mark.needs(*NEEDS)
@pytest.mark.timeout(1800)
@PAGE.followed("Dump the database to your laptop", "Remove an application")
def test_the_launched_shop_is_scaled_dumped_and_removed_with_its_data(tmp_path):
    with shop_owner(tmp_path, servers=1) as owner:
        server = owner.laptop.cluster[0]
        owner.launch()
        owner.visit(path="order")

        scaled = "services: {web: {deploy: {" + PAGE.quoted("replicas:") + "}}}"
        owner.add_keys("compose.stackd.yaml", Block("", "yaml", "", scaled))
        assert shows("deploy.replicas 1 -> 2", owner.run(PAGE.quoted("stackd plan")))
        owner.run("git commit -qam scale && git push -q && stackd sync shop --wait")
        assert len(server.running_tasks("shop_web")) == 2

        owner.follow(PAGE["Dump the database to your laptop"])
        assert shows("COPY public.orders (id) FROM stdin; 1", owner.run("pg_restore --file - ~/shop.dump"))
        owner.run(PAGE.quoted("stackd cp"))
        assert len(owner.run("ls ~/uploads").split()) == 1

        owner.follow(PAGE["Remove an application"])
        owner.until(lambda: not server.services(), "the services are removed")
        assert shows("shop_data ... shop_uploads", owner.run("stackd volume ls"))
        owner.follow(PAGE["Remove an application", 1])
        owner.until(lambda: "shop_" not in owner.run("stackd volume ls"), "the volumes are deleted")
