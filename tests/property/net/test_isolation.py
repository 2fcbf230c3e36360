"""Tasks may reach each other over the node-local bridge exactly if one of them has no address on a network that they share."""

from __future__ import annotations

from ipaddress import IPv4Network

from hypothesis import given
from hypothesis import strategies as st

from stackd.net.overlay.isolation import IsolationFilter, allowed_peers

OWN = IPv4Network("10.213.0.0/20")
NETWORKS = st.frozensets(st.sampled_from(("back", "front", "third")))


@given(st.lists(st.tuples(NETWORKS, NETWORKS), max_size=5))
def test_tasks_may_talk_over_the_node_bridge_only_if_one_of_them_has_no_overlay_address_on_their_shared_network(
    tasks: list[tuple[frozenset[str], frozenset[str]]],
) -> None:
    filters = {
        number: IsolationFilter(f"10.213.0.{number}", OWN, addressed | bare, bare)
        for number, (addressed, bare) in enumerate(tasks, start=2)
    }
    found = allowed_peers(filters)
    for one, isolation in filters.items():
        for other, its in filters.items():
            unaddressed_shared = isolation.networks & its.networks & (isolation.unaddressed | its.unaddressed)
            assert (its.address in found[one]) == (one != other and bool(unaddressed_shared))
