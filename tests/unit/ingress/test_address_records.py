"""Edits of a name's addresses through providers that don't do what they are asked."""

import pytest

from stackd.ingress.address_records import AddressEdit, RecordError, edit_addresses, read_addresses
from tests.support.builders.entry_dns import FOREIGN, NAME, MemoryProvider, address

ONE, TWO = address(1), address(2)


@pytest.fixture
def provider():
    provider = MemoryProvider()
    provider.zone[NAME] = {ONE, FOREIGN}
    return provider


def test_edit_for_other_addresses_than_the_present_ones_is_not_made(provider):
    with pytest.raises(RecordError, match="changed meanwhile"):
        edit_addresses(provider, NAME, 60, AddressEdit(expected=(ONE, TWO, FOREIGN), remove=(ONE,)))
    assert provider.changes == []


def test_edit_that_the_provider_ignores_is_an_error(provider):
    provider.create_record = lambda **_: True
    with pytest.raises(RecordError, match=f"accepted the change of {TWO}"):
        edit_addresses(provider, NAME, 60, AddressEdit(expected=(ONE, FOREIGN), add=(TWO,)))


def test_provider_that_replaces_all_records_is_named_with_what_it_lost(provider):
    provider.create_record = lambda rtype, name, content: provider.zone.update({name: {content}})
    with pytest.raises(RecordError, match=f"also lost {FOREIGN}, {ONE}"):
        edit_addresses(provider, NAME, 60, AddressEdit(expected=(ONE, FOREIGN), add=(TWO,)))


def test_record_is_removed_in_the_providers_spelling(provider):
    provider.zone[NAME] = {ONE, "2001:DB8:0::1"}
    provider.ttl = "auto"
    edit = AddressEdit(expected=(ONE, "2001:db8::1"), remove=("2001:db8::1",))
    assert edit_addresses(provider, NAME, 60, edit) == ((ONE,), 60)


def test_alias_is_an_error(provider):
    provider.zone[NAME] = {"cdn.example.net"}
    with pytest.raises(RecordError, match=r"is an alias of cdn\.example\.net"):
        read_addresses(provider, NAME, 60)
