"""The overlay and the variables that are proposed for previews."""

import itertools

from stackd.gitops.layout.discovery import StackFile
from stackd.launch.application import load_application
from stackd.launch.env_files import values_in
from stackd.launch.previews import VariableProposals, laptop_notes, overlay_text, preview_hosts
from stackd.launch.repository import Repository
from stackd.launch.routes import routes_of
from tests.support.builders.planned_source import text_tree

FILES = {
    "compose.yaml": """
services:
  api: {image: a, x-stackd: {route: {host: api.shop.org, port: 81, allow: [10.0.0.0/8], tls: bought}}}
  web:
    image: a
    environment: ["API=https://api.shop.org/$$1", OTHER=myshop.org]
    volumes: ["data:/data"]
    x-stackd: {route: ["www.shop.org:80", "shop.org:80"]}
  admin: {image: a, x-stackd: {route: "a.b.shop.org:82"}}
volumes:
  data: {name: live, external: true}
""",
    ".env.example": "DB_PASSWORD=pw\nDB=postgres://u:pw@db/x\nSECRET_KEY=\nTITLE='a \"$b\" \\n'\nPORT=1\n",
}


def application(**overlays):
    file = StackFile("compose.yaml", "shop", overrides=tuple(overlays))
    return load_application(Repository(text_tree(FILES | overlays)), file, "", {})


def test_overlay_leaves_nothing_of_production_and_keeps_access_rules():
    hosts = preview_hosts(application(), ["pr-{number}.test", "api-{number}.test"])
    preview = application(overlay=overlay_text(application(), hosts))
    assert not preview.loaded.problems.errors()
    routes = [route for service in preview.services.values() for route in routes_of(service.document)]
    assert sorted((route.host, route.port, route.tls, route.allow) for route in routes) == [
        ("api-0.test", 81, "auto", ("10.0.0.0/8",)),
        ("preview.localhost", 80, "auto", ()),
    ]
    assert preview.services["web"].document.environment == {"API": "https://api-0.test/$1", "OTHER": "myshop.org"}
    assert not preview.loaded.document.volumes["data"].external


def test_variables_come_from_examples_and_get_new_passwords_that_still_match():
    passwords = (f"new{number}" for number in itertools.count())
    proposals = VariableProposals(application(), preview_hosts(application(), ["{number}.test"]), lambda: next(passwords))
    names = ["DB", "DB_PASSWORD", "SECRET_KEY", "TITLE", "PORT", "SITE", "MAIL"]
    assert values_in(proposals.text(".env", names, {"PORT": "2", "SITE": "https://shop.org"}).encode()) == {
        "DB": "postgres://u:new0@db/x",
        "DB_PASSWORD": "new0",
        "SECRET_KEY": "new1",
        "TITLE": 'a "$b" \\n',
        "PORT": "2",
        "SITE": "https://preview.localhost",
        "MAIL": "",
    }
    assert proposals.unknown == ["MAIL"]


def test_variables_for_a_laptop_are_named():
    text = "HOSTS=localhost\nDEBUG=true\nDB=db\nSITE=https://${STACKD_PREVIEW_HOST:-preview.localhost}\nAPP_DEBUG=0\n"
    local, debugging = laptop_notes(".env.preview.enc", text)
    assert (local.partition(":")[0], debugging.partition(":")[0]) == ("HOSTS", "DEBUG")
    assert "${STACKD_PREVIEW_HOST}" in local
