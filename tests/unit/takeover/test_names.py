"""Tests that imported keys and directory names reproduce the original names and cannot escape the directory."""

from __future__ import annotations

from stackd.takeover.names import KeyAllocator, folder_of


def test_imported_docker_object_drops_its_stack_prefix_in_the_file_and_needs_no_name_key() -> None:
    keys = KeyAllocator("shop", "shop")
    assert (keys.key("shop_data"), keys.explicit_name("shop_data")) == ("data", None)


def test_imported_objects_with_colliding_keys_get_unique_keys() -> None:
    keys = KeyAllocator("shop", "shop")
    assert [keys.key(name) for name in ("shop_front", "front", "shop_front")] == ["front", "front_2", "front"]
    assert (keys.explicit_name("shop_front"), keys.explicit_name("front")) == (None, "front")


def test_names_imported_from_docker_cannot_form_paths_outside_the_output_directory() -> None:
    assert folder_of("../../etc") == "etc"
    assert folder_of("..") == "stack"
    assert KeyAllocator("shop", "shop").key("shop_../../.ssh/keys") == "ssh_keys"


def test_renamed_imported_stack_keeps_its_object_names() -> None:
    folder = folder_of("Shop.EU")
    assert folder == "shop-eu"
    assert KeyAllocator("Shop.EU", folder).explicit_name("Shop.EU_data") == "Shop.EU_data"
