"""Tests of the conversion of the notes that are stored with stacks."""

import pytest
from msgspec.structs import replace

from stackd.engine.state.images.image_pins import is_pinned_by_default
from stackd.spec.stack.loose_pins import DEFAULT_IMAGE_PIN, HOST_FOLDERS
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.unit.engine.upgrade.old_records_support import age, upgrade


@pytest.mark.parametrize("level", [10, 12, 13])
def test_image_pin_that_a_default_has_set_does_not_become_a_written_one(level):
    cluster = ToyCluster()
    cluster.deploy(*((name, a_spec(), settings(pin_image=True)) for name in ("web", "written")))
    cluster.settle()
    cluster.put(replace(cluster.view.stacks["shop"], loose_pins=(("shop_web", HOST_FOLDERS), ("shop_web", "pin_image"))))
    age(cluster, level)
    upgrade(cluster)
    assert cluster.view.stacks["shop"].loose_pins == (("shop_web", HOST_FOLDERS), ("shop_web", DEFAULT_IMAGE_PIN))
    pinned = [service.name for service in cluster.services() if is_pinned_by_default(cluster.view, service)]
    assert pinned == ["shop_web"]
