from tests.manual.machines import task_ids
from tests.manual.pages import Page, shows
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import admin_tools, running, service

PAGE = Page("guides/everyday-commands.md")


@PAGE.followed()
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
        assert "2 to create" in run("stackd apply . --dry-run")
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
