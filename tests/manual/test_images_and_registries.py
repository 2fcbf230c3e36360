import pytest

from tests.manual.machines import task_ids
from tests.manual.pages import Page
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import admin_tools, builder, certificate, clone, one_service, push, registry, service
from tests.support.hosts.build_client import build_client
from tests.support.images.archives import busybox_image, docker_archive
from tests.support.servers.docker_registry import USER

PAGE = Page("guides/images-and-registries.md")


def write_dockerfile(user, text):
    user.write("app/Dockerfile", f"FROM busybox AS production\nCMD {serving(text)}\n")


def build_of(user, name):
    return user.type(f"stackd exec {name} cat /tmp/www/index.html").strip()


@PAGE.followed("Update to a newer image", "Pin an image", "Private registries", "Mirrors and plain HTTP")
@pytest.mark.needs("docker", "registry")
def test_images_come_from_three_kinds_of_registry_and_a_pinned_one_stays(tmp_path):
    def publish(text):
        write_dockerfile(user, text)
        for name in ("library/nginx:1.27", "library/postgres:15"):
            user.type(f"docker build -qt 127.0.0.1:5000/{name} app; docker push -q 127.0.0.1:5000/{name}")

    variables = {"DOCKER_CONFIG": f"{tmp_path}/etc", "SSL_CERT_FILE": f"{tmp_path}/chain.pem", "STACKD_RESOLVE_IMAGE": ""}
    with reader_of(tmp_path, environment=variables) as user, builder(user):
        pair = certificate(user, "mirror.example.com", "registry.example.com", "registry.lan")
        user.words["registry.example.com"] = "registry.example.com:8443"
        user.write("etc/daemon.json", PAGE["Mirrors and plain HTTP"])
        user.type("export STACKD_RESOLVE_IMAGE=")
        with registry(user, ":5000"), registry(user, ":443", pair), registry(user, ":8443", pair, private=True):
            publish("old")
            user.write("password", USER.partition(":")[2])
            login = {"-u ann": f"-u ann {PAGE.quoted('< password')}"}
            assert "ann" in user.follow(PAGE["Private registries"], words=login).splitlines()[-1]
            stack = PAGE["Pin an image"].yaml
            for name, place in (("web", ""), ("lan", "registry.lan:5000/library/"), ("own", "registry.example.com/library/")):
                stack["services"][name] = service(f"{place}nginx:1.27", **{"x-stackd": {"pin_image": False}})
            user.write("shop.yaml", stack)
            user.type("stackd apply -f shop.yaml")

            publish("new")
            for name in ("db", "lan", "own"):
                stack["services"][name]["environment"] = {"CHANGED": "1"}
            user.write("shop.yaml", stack)
            user.type("stackd apply -f shop.yaml")
            assert [build_of(user, name) for name in ("db", "web", "lan", "own")] == ["old", "old", "new", "new"]
            user.follow(PAGE["Update to a newer image"])
            assert build_of(user, "web") == "new"


@PAGE.followed("Images without a registry", "Build images")
@pytest.mark.needs("docker")
def test_images_are_built_and_pushed_to_the_cluster(tmp_path):
    with reader_of(tmp_path, environment={}) as user, builder(user):
        admin_tools(user)
        write_dockerfile(user, "first")
        user.type("cd app; stackd user add ann --role deployer | stackd context add shop -")
        assert "shop/web" in user.follow(PAGE["Images without a registry"]).splitlines()[-1]
        user.write("shop.yaml", one_service("shop/web:1.4"))
        user.type("stackd apply -f ~/shop.yaml")
        for text, block, number in (("again", 0, 1), ("by context", 1, 0), ("by ssh", 1, 1)):
            write_dockerfile(user, text)
            user.follow(PAGE["Images without a registry"], 0)
            user.follow(PAGE["Images without a registry", block], number)
            user.type(PAGE.quoted("stackd restart shop_web"))
            assert build_of(user, "web") == text

        write_dockerfile(user, "built")
        user.write("app/compose.yaml", PAGE["Build images"])
        user.follow(PAGE["Build images", 1])
        assert user.get("127.0.0.1:8080") == "built"
        before = task_ids(user, "shop_web")
        user.follow(PAGE["Build images", 1])
        assert task_ids(user, "shop_web") == before


@PAGE.followed("Build from git", "Build with your own Docker", "Rebuild for a patched base image")
@pytest.mark.needs("docker", "registry")
def test_a_commit_is_built_with_the_users_docker_and_again_for_a_patched_base_image(tmp_path):
    def publish_base(text):
        user.write("base/Dockerfile", f"FROM busybox\nCMD {serving(text)}\n")
        user.type("docker build -qt 127.0.0.1:5000/base ~/base; docker push -q 127.0.0.1:5000/base")
        user.type("docker rmi 127.0.0.1:5000/base")

    with reader_of(tmp_path, environment={}) as user, builder(user), registry(user, ":5000"):
        publish_base("first")
        clone(user)
        user.write("ops/.stackd.yaml", PAGE["Build from git"])
        user.write("ops/compose.yaml", PAGE["Build from git", 1])
        user.write("ops/Dockerfile", "FROM 127.0.0.1:5000/base\nCOPY code /code\n")
        user.write("ops/code", "committed")
        push(user)
        user.type("stackd source add main --git ~/git/ops.git --detach")
        user.write("ops/code", "uncommitted")
        user.follow(PAGE["Build with your own Docker"])
        assert user.type("stackd exec shop_worker cat /code").strip() == "committed"
        publish_base("patched")
        user.follow(PAGE["Rebuild for a patched base image"])
        assert user.get("127.0.0.1:8080") == "patched"
        user.type("stackd rollback shop --yes")
        assert user.get("127.0.0.1:8080") == "first"


@PAGE.followed("Build on a node")
@pytest.mark.needs("docker")
def test_a_push_is_built_by_the_only_server(tmp_path):
    with reader_of(tmp_path, docker=True, environment=build_client(tmp_path)) as user:
        user.manager.load_image(busybox_image(form=docker_archive, name="busybox:latest"))
        clone(user)
        user.write("ops/.stackd.yaml", PAGE["Build from git"])
        user.write("ops/compose.yaml", PAGE["Build from git", 1])
        user.write("ops/Dockerfile", f"FROM busybox\nCMD {serving('built')}\n")
        push(user)
        user.type("stackd source add main --git ~/git/ops.git --detach")
        user.follow(PAGE["Build on a node"])
        user.type(PAGE.quoted("stackd sync --wait"))
        assert build_of(user, "shop_web") == "built"
