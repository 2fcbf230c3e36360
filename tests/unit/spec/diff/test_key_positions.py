"""Tests of the stack file positions recorded for service settings."""

from __future__ import annotations

from stackd.spec.diff.key_positions import key_positions
from tests.support.builders.spec import load

TEXT = """\
name: shop
services:
  web:
    image: nginx:1.25
    environment:
      A: "1"
    deploy:
      replicas: 3
"""


def test_stack_file_line_is_recorded_for_a_service_and_each_of_its_settings() -> None:
    stack = load(TEXT)
    places = {
        (place.service, place.key): (place.file, place.line) for place in key_positions(stack.spec, stack.sources.position)
    }
    file = stack.file
    assert places[("shop_web", "")] == (file, 3)
    assert places[("shop_web", "image")] == (file, 4)
    assert places[("shop_web", "environment")] == (file, 5)
    assert places[("shop_web", "deploy.replicas")] == (file, 8)
    (alone,) = key_positions(stack.spec, stack.sources.position, lambda name: name == "shop_web")
    assert (alone.key, alone.line) == ("", 3)
