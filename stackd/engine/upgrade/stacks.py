"""Converts the notes that are stored with stacks."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.engine.state.view import View
from stackd.engine.upgrade.conversion import Conversion, storing
from stackd.spec.stack.loose_pins import DEFAULT_IMAGE_PIN

_IMAGE_PIN_OF_1_6 = "pin_image"


def rename_default_image_pins(view: View) -> Iterator[Conversion]:
    """Give the note that only a default has set `pin_image` its present name. Stackd 2.0 read both names, and kept the old."""
    for stack in view.stacks.values():
        pins = tuple((name, DEFAULT_IMAGE_PIN if key == _IMAGE_PIN_OF_1_6 else key) for name, key in stack.loose_pins)
        if pins != stack.loose_pins:
            yield storing(replace(stack, loose_pins=pins))
