"""Tests that `stackd config` prints what the defaults have filled in, as a file that deploys to the same specs."""

import pytest
from msgspec.structs import replace

from stackd.spec.stack.loose_pins import DEFAULT_IMAGE_PIN
from tests.support.builders.spec import load

STACK = """\
name: shop
services:
  web:
    image: web
    depends_on: [db]
    healthcheck: {test: check}
    x-stackd: {route: "shop.example.com:80", pin_image: false}
  db:
    image: db
    volumes: [./data:/data, "/srv/conf:/conf:ro,z", /run/a.sock:/a.sock]
    deploy: {replicas: 3}
    x-stackd: {volumes: {when_lost: restore}, backup: {schedule: "@daily"}}
"""


@pytest.mark.parametrize("dialect", ["swarm", "compose"])
def test_printed_stack_has_the_defaults(stackd, tmp_path, dialect):
    rules = f"{{dialect: {dialect}}}"
    (tmp_path / ".stackd.yaml").write_text(rules)
    (tmp_path / "shop.yaml").write_text(STACK)
    printed = stackd("config", "-f", str(tmp_path / "shop.yaml")).out
    assert ("order: start-first" in printed, "defaults:" in printed) == (True, False)
    filled = load(f"{STACK}x-stackd: {rules}", directory=str(tmp_path)).spec
    assert printed.count("pin_image") == 1, "a default pin would bind more once it is written"
    (web,) = (service for service in load(printed).spec.services if service.name == "web")
    assert {"update_config.order", "update_config.failure_action"} <= set(web.settings.unless_data), "they still yield to data"
    written_out = tuple(  # the other defaults are now in the file
        replace(service, filled_fields=("pin_image",), loose_pins=(DEFAULT_IMAGE_PIN,))
        if service.name == "db"
        else replace(
            service, settings=replace(service.settings, unless_data=web.settings.unless_data), filled_fields=(), loose_pins=()
        )
        for service in filled.services
    )
    assert load(printed).spec == replace(filled, services=written_out)
    (tmp_path / "shop.yaml").write_text(printed)
    assert stackd("config", "-f", str(tmp_path / "shop.yaml")).out == printed


def test_printed_stack_gives_a_single_database_the_same_task_and_settings(stackd, tmp_path):
    text = "name: shop\nservices: {db: {image: db, volumes: [/srv/db:/data]}}"
    (tmp_path / "shop.yaml").write_text(text)
    (written,) = load(text).spec.services
    (printed,) = load(stackd("config", "-f", str(tmp_path / "shop.yaml")).out).spec.services
    assert (printed.task, printed.settings) == (written.task, written.settings)
