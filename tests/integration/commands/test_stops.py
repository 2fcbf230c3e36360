"""A hazard stops a change on a real daemon, and one of its choices lets the change go on."""

from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import a_service, a_stack, releases, write_shop
from tests.support.builders.sources import Repository

pytestmark = pytest.mark.needs("root", "net", "git")


def test_code_that_nothing_builds_stops_its_commit(stackd, node, tmp_path):
    repository = Repository(tmp_path / "ops")

    def commit(release):
        shop = a_stack({"web": a_service(release, build="./web")})
        repository.commit({"shop.yaml": shop, "web/Dockerfile": "FROM scratch\nCOPY . /\n", "web/main.py": release})

    commit("1")
    stackd(f"source add ops --git {repository.path} --ref main")
    stackd("sync --wait")
    commit("2")
    assert "changes code of web (web/main.py), but nothing builds it" in stackd("sync --wait", code=1).err
    assert releases(node) == ["1"]

    repository.commit({".stackd.yaml": "build: false\n"})
    stackd("sync --wait")
    assert releases(node) == ["2"]


def test_a_dollar_that_would_cut_an_encrypted_value_stops_apply(stackd, node):
    stackd("secret keygen")
    Path("values").write_text("RELEASE=Xk3$mQ9\n")
    stackd("secret encrypt values --to .env.enc")
    write_shop("${RELEASE}")
    said = stackd("apply -f shop.yaml", code=3).err
    assert ("a $ in the value of RELEASE" in said, "mQ9" in said, node.services()) == (True, False, {})

    Path("values").write_text("RELEASE='Xk3$mQ9'\n")
    stackd("secret encrypt values --to .env.enc --yes")
    stackd("apply -f shop.yaml")
    assert releases(node) == ["Xk3$mQ9"]


def test_quotes_in_an_encrypted_env_file_stop_apply_until_the_stack_names_a_dialect(stackd, node):
    stackd("secret keygen")
    Path("web.env").write_text('RELEASE="swordfish"\n')
    stackd("secret encrypt web.env")
    services = {"web": a_service(environment={}, env_file="web.env")}
    Path("shop.yaml").write_text(a_stack(services))
    said = stackd("apply -f shop.yaml", code=3).err
    assert ("dialect: compose" in said, "swordfish" in said, node.services()) == (True, False, {})

    Path("shop.yaml").write_text(a_stack(services, **{"x-stackd": {"executor": "container", "dialect": "compose"}}))
    stackd("apply -f shop.yaml")
    assert releases(node) == ["swordfish"]


def test_an_unset_variable_stops_a_preview(stackd, node):
    write_shop("${RELEASE}")
    assert '"RELEASE" is not set' in stackd("apply -f shop.yaml -p shop-pr-7 --preview 1h", code=3).err
    assert node.services() == {}

    stackd.environment["RELEASE"] = "7"
    stackd("apply -f shop.yaml -p shop-pr-7 --preview 1h")
    assert releases(node, "shop-pr-7_web") == ["7"]


@pytest.mark.needs("haproxy")
def test_an_internal_route_stops_the_first_entry_node(stackd, node):
    router = {
        "traefik.http.routers.web.rule": "Host(`shop.test`)",
        "traefik.http.services.web.loadbalancer.server.port": "8000",
    }
    public = a_service(labels={"traefik.enable": "true"} | router)
    internal = public | {"labels": public["labels"] | {"traefik.http.routers.web.entrypoints": "internal"}}
    Path("shop.yaml").write_text(a_stack({"web": internal}))
    stackd("apply -f shop.yaml")
    assert "entry point internal" in stackd("node update --entry on node1", code=3).err
    assert node.nodes()["node1"].labels == {}

    Path("shop.yaml").write_text(a_stack({"web": public}))
    stackd("apply -f shop.yaml")
    stackd("node update --entry on node1")
    site = ("--insecure", "--location", "--connect-to", f"::{node.host_of.address}:")
    assert node.eventually(lambda: stackd.get("http://shop.test", *site), "the proxy serves the site") == "release 1\n"
