from tests.manual.pages import Page, shows
from tests.manual.reader import reader_of

PAGE = Page("guides/launch.md")


@PAGE.followed("Data that stays behind")
def test_a_compose_stack_stays_together_and_a_drain_names_the_data_that_it_leaves(tmp_path):
    with reader_of(tmp_path, 2, environment={}) as user:
        user.image("app:1")
        (folder := tmp_path / "db").mkdir()
        user.write("shop/html/index.html", "uploaded")
        mounts = {"db": f"{folder}:/data", "web": "./html:/html:ro"}
        services = {name: {"image": "app:1", "volumes": [mount]} for name, mount in mounts.items()}
        user.write(
            "shop/compose.yaml", {"x-stackd": {"dialect": "compose", "volumes": {"when_lost": "empty"}}, "services": services}
        )
        user.type("stackd apply -f shop; rm -r shop/html")
        (node,) = {task.node for task in user.manager.running_tasks()}

        warning = user.reworded(PAGE["Data that stays behind"].text, {"node1": node, "/srv/db": folder})
        assert shows(warning, user.type(f"stackd node update --availability drain {node}"))
        user.until(lambda: [task.node != node for task in user.manager.running_tasks()] == [True, True], "both have moved")
        assert user.type("stackd exec shop_web cat /html/index.html") == "uploaded"
