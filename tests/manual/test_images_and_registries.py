import pytest

from tests.manual.launched_shop import NEEDS, add_keys, deploy, launched_shop, set_editor
from tests.manual.machines import task_ids
from tests.manual.pages import Page
from tests.manual.reader import IDLE, reader_of, serving
from tests.manual.surroundings import admin_tools, builder, certificate, clone, one_service, push, registry, service
from tests.support.servers.docker_registry import USER

PAGE = Page("guides/images-and-registries.md")
BUILT_STACK = {"name": "shop", "services": {"web": {"build": ".", "ports": ["8080:8000"]}}}


def write_dockerfile(user, text):
    user.write("app/Dockerfile", f"FROM busybox\nCMD {serving(text)}\n")


def build_of(user, name):
    return user.type(f"stackd exec {name} cat /tmp/www/index.html").strip()


@PAGE.followed("Update to a newer image", "Pin an image", "Private registries", "Mirrors and plain HTTP")
@pytest.mark.needs("docker", "registry")
def test_images_come_from_three_kinds_of_registry_and_a_pinned_one_stays(tmp_path):
    def publish(text):
        write_dockerfile(user, text)
        for name in ("library/redis:7", "library/postgres:15"):
            user.type(f"docker build -qt 127.0.0.1:5000/{name} app; docker push -q 127.0.0.1:5000/{name}")

    variables = {"DOCKER_CONFIG": f"{tmp_path}/etc", "SSL_CERT_FILE": f"{tmp_path}/chain.pem", "STACKD_RESOLVE_IMAGE": ""}
    with reader_of(tmp_path, environment=variables) as user, builder(user):
        pair = certificate(user, "mirror.example.org", "registry.example.org", "registry.lan")
        user.words["registry.example.org"] = "registry.example.org:8443"
        user.write("etc/daemon.json", PAGE["Mirrors and plain HTTP"])
        user.type("export STACKD_RESOLVE_IMAGE=")
        with registry(user, ":5000"), registry(user, ":443", pair), registry(user, ":8443", pair, private=True):
            publish("old")
            user.write("password", USER.partition(":")[2])
            login = {"-u ann": f"-u ann {PAGE.quoted('< password')}"}
            assert "ann" in user.follow(PAGE["Private registries"], words=login).splitlines()[-1]
            services = PAGE["Pin an image"].yaml["services"] | {"db": service("postgres:15")}
            for name, place in (("lan", "registry.lan:5000/library/"), ("own", "registry.example.org/library/")):
                services[name] = services["cache"] | service(f"{place}redis:7")
            clone(user)
            user.write("ops/shop.yaml", {"services": services})
            push(user)
            user.type("cd; stackd source add shop --git ~/git/ops.git; stackd sync shop --wait")

            publish("new")
            for name in ("db", "lan", "own"):
                add_keys(user, "shop.yaml", {"services": {name: {"environment": {"CHANGED": "1"}}}})
            deploy(user)
            assert [build_of(user, name) for name in ("db", "cache", "lan", "own")] == ["old", "old", "new", "new"]
            user.follow(PAGE["Update to a newer image"])
            assert build_of(user, "db") == "new"
            add_keys(user, "shop.yaml", {"services": {"db": {"environment": {"CHANGED": "2"}}}})
            deploy(user)
            assert build_of(user, "db") == "new"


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
        command = PAGE["Images without a registry"].command(1)
        for text, send in (
            ("again", command),
            ("by context", f"{command} --context shop"),
            ("by ssh", PAGE.quoted("docker save")),
        ):
            write_dockerfile(user, text)
            user.follow(PAGE["Images without a registry"], 0)
            user.type(send)
            user.type(PAGE.quoted("stackd restart shop_web"))
            assert build_of(user, "web") == text

        write_dockerfile(user, "built")
        user.write("app/compose.yaml", BUILT_STACK)
        user.follow(PAGE["Build images"])
        assert user.get("127.0.0.1:8080") == "built"
        before = task_ids(user, "shop_web")
        user.follow(PAGE["Build images"])
        assert task_ids(user, "shop_web") == before


@PAGE.followed("Build with your own Docker")
@pytest.mark.needs("docker", "registry")
def test_a_commit_is_built_with_the_users_docker_and_again_for_a_patched_base_image(tmp_path):
    def publish_base(text):
        user.write("base/Dockerfile", f"FROM busybox\nCMD {serving(text)}\n")
        user.type("docker build -qt 127.0.0.1:5000/base ~/base; docker push -q 127.0.0.1:5000/base")
        user.type("docker rmi 127.0.0.1:5000/base")

    with reader_of(tmp_path, environment={}) as user, builder(user), registry(user, ":5000"):
        publish_base("first")
        clone(user)
        user.write("ops/.stackd.yaml", PAGE.quoted("build: true"))
        user.write("ops/compose.yaml", BUILT_STACK)
        user.write("ops/Dockerfile", "FROM 127.0.0.1:5000/base\nCOPY code /code\n")
        user.write("ops/code", "committed")
        push(user)
        user.type("stackd source add shop --git ~/git/ops.git --detach")
        user.write("ops/code", "uncommitted")
        user.follow(PAGE["Build with your own Docker"])
        assert user.type("stackd exec shop_web cat /code").strip() == "committed"
        publish_base("patched")
        user.type(f"{PAGE['Build with your own Docker'].command()} {PAGE.quoted('--rebuild')}")
        assert user.get("127.0.0.1:8080") == "patched"
        user.type("stackd rollback shop --yes")
        assert user.get("127.0.0.1:8080") == "first"


@PAGE.followed("Build from git", "Give a build a secret", "Build on a node", "Rebuild for a patched base image")
@pytest.mark.needs(*NEEDS)
def test_the_server_builds_a_shared_image_a_patched_one_and_one_with_a_secret(tmp_path):
    with launched_shop(tmp_path) as user:
        user.follow(PAGE["Build on a node"])
        add_keys(user, "compose.yaml", PAGE["Build from git"].yaml)
        user.write("ops/worker", f"#!/bin/sh\n{IDLE}\n").chmod(0o755)
        deploy(user)
        assert user.images("shop_worker") == user.images("shop_web")
        assert "COPY" in user.type(PAGE.quoted("stackd logs shop --build"))

        user.image("base:1", serving("patched"), {"bin/npm": 'test "$NPM_TOKEN" = confidential && touch /installed'})
        user.follow(PAGE["Rebuild for a patched base image"])
        assert build_of(user, "shop_web") == "patched"

        set_editor(user, "DB_PASSWORD=of-production\nNPM_TOKEN=confidential\n")
        user.type("stackd secret edit .env.production.enc")
        keys = PAGE["Give a build a secret"].yaml
        keys["services"]["worker"] = keys["services"]["web"]
        add_keys(user, "compose.stackd.yaml", keys)
        user.write("ops/Dockerfile", user.type("cat Dockerfile") + PAGE["Give a build a secret", 1].text)
        deploy(user)
        user.type("stackd exec shop_web ls /installed")

        user.type(PAGE.quoted("stackd source update shop --no-builder"))
        user.write("ops/page", "second")
        push(user)
        assert "--build" in user.type("stackd sync shop --wait", code=3)
