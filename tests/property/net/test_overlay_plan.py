"""Overlay plans converge from any kernel state, including after external changes and after a crash at any step."""

from __future__ import annotations

import copy
import random
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from stackd.base.ids import NetworkId
from stackd.net.overlay.plan import ConfigureInterface, Veth, plan
from tests.property.net.kernel_model import KernelModel

pytestmark = pytest.mark.slow

ENDPOINTS, NETWORKS = ("one", "two", "three"), tuple(map(NetworkId, ("back", "front", "third")))


@st.composite
def desired_veths(draw: st.DrawFn) -> list[Veth]:
    """Generate veths for each endpoint on a random set of networks. Addresses are fixed, as they are for a real task."""
    veths = []
    for number, endpoint in enumerate(ENDPOINTS, start=2):
        for at in sorted(draw(st.sets(st.sampled_from(range(len(NETWORKS)))))):
            addresses = (f"10.0.{at}.{number}/24", *([f"fd00:{at}::{number}/64"] if at else []))
            veths.append(Veth(endpoint, NETWORKS[at], f"eth{at + 1}", addresses))
    return veths


def apply_plan(kernel: KernelModel, veths: list[Veth], steps: int = 1_000) -> None:
    """Apply the plan to the kernel model, stopping after `steps` steps."""
    for operation in plan(veths, kernel.observe()):
        for step in kernel.steps(operation):
            if not steps:
                return
            steps -= 1
            step()


def damage(kernel: KernelModel, rng: random.Random) -> None:
    """Make random changes to the kernel model, as an administrator might by hand."""
    for pair in kernel.pairs:
        match rng.randrange(8):
            case 0:
                pair.addresses.clear()
                pair.subnets.clear()
            case 1:
                pair.subnets.clear()
            case 2:
                pair.up = False
                pair.subnets.clear()
            case 3:
                pair.joined = False
    kernel.remove(lambda _: not rng.randrange(6))
    for network in list(kernel.bridges):
        match rng.randrange(6):
            case 0:
                kernel.remove_network(network)
            case 1:
                kernel.remove_bridge(network)


@given(st.lists(desired_veths(), min_size=1, max_size=3), st.integers(0, 30), st.integers(0, 1 << 32))
def test_planned_operations_restore_overlay_networks_after_crashes_and_external_changes(
    wanted: list[list[Veth]], steps: int, seed: int
) -> None:
    kernel = KernelModel()
    for veths in wanted:
        apply_plan(kernel, veths, steps)
        damage(kernel, random.Random(seed))
    apply_plan(kernel, wanted[-1])
    assert plan(wanted[-1], kernel.observe()) == []
    assert {network for network, state in kernel.bridges.items() if state == "up"} == {veth.network for veth in wanted[-1]}
    assert {(pair.endpoint, pair.network, pair.interface, frozenset(pair.addresses)) for pair in kernel.pairs} == {
        (veth.endpoint, veth.network, veth.interface, frozenset(veth.addresses)) for veth in wanted[-1]
    }
    assert all(pair.joined and pair.up for pair in kernel.pairs)


@given(desired_veths(), st.integers(0, 1 << 32))
def test_every_operation_planned_to_set_up_overlay_networks_is_necessary(plugs: list[Veth], seed: int) -> None:
    kernel = KernelModel()
    apply_plan(kernel, plugs)
    damage(kernel, random.Random(seed))
    operations = plan(plugs, kernel.observe())
    for left_out in operations:
        other = copy.deepcopy(kernel)
        with suppress(LookupError):  # later operations may depend on the omitted one
            for operation in operations:
                for step in other.steps(operation) if operation is not left_out else ():
                    step()
        assert plan(plugs, other.observe())


@given(desired_veths().filter(bool), st.data())
def test_overlay_network_repair_touches_only_the_damaged_interface(plugs: list[Veth], data: st.DataObject) -> None:
    kernel = KernelModel()
    apply_plan(kernel, plugs)
    damaged = data.draw(st.sampled_from(kernel.pairs))
    damaged.addresses.clear()
    damaged.subnets.clear()
    (only,) = plan(plugs, kernel.observe())
    assert isinstance(only, ConfigureInterface)
    assert (only.veth.endpoint, only.veth.network) == (damaged.endpoint, damaged.network)
