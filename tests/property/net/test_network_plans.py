"""Overlay plans converge from any kernel state, including after external changes and after a crash at any step."""

from __future__ import annotations

import copy
import random
from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from stackd.base.ids import NetworkId
from stackd.net.overlay.plan import Configure, Plug, plan
from tests.property.net.kernel_model import KernelModel

ENDPOINTS, NETWORKS = ("one", "two", "three"), tuple(map(NetworkId, ("back", "front", "third")))


@st.composite
def wishes(draw: st.DrawFn) -> list[Plug]:
    """Generate veths for each endpoint on a random set of networks. Addresses are fixed, as they are for a real task."""
    plugs = []
    for number, endpoint in enumerate(ENDPOINTS, start=2):
        for at in sorted(draw(st.sets(st.sampled_from(range(len(NETWORKS)))))):
            addresses = (f"10.0.{at}.{number}/24", *([f"fd00:{at}::{number}/64"] if at else []))
            plugs.append(Plug(endpoint, NETWORKS[at], f"eth{at + 1}", addresses))
    return plugs


def carry_out(kernel: KernelModel, plugs: list[Plug], steps: int = 1_000) -> None:
    """Apply the plan to the kernel model, stopping after `steps` steps."""
    for operation in plan(plugs, kernel.found()):
        for step in kernel.steps(operation):
            if not steps:
                return
            steps -= 1
            step()


def damage(kernel: KernelModel, dice: random.Random) -> None:
    """Make random changes to the kernel model, as an administrator might by hand."""
    for pair in kernel.pairs:
        match dice.randrange(8):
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
    kernel.remove(lambda _: not dice.randrange(6))
    for network in list(kernel.bridges):
        match dice.randrange(6):
            case 0:
                kernel.remove_network(network)
            case 1:
                kernel.remove_bridge(network)


@given(st.lists(wishes(), min_size=1, max_size=3), st.integers(0, 30), st.integers(0, 1 << 32))
def test_overlay_plan_converges_after_crashes_and_external_changes(wanted: list[list[Plug]], steps: int, seed: int) -> None:
    kernel = KernelModel()
    for plugs in wanted:
        carry_out(kernel, plugs, steps)
        damage(kernel, random.Random(seed))
    carry_out(kernel, wanted[-1])
    assert plan(wanted[-1], kernel.found()) == []
    assert {network for network, state in kernel.bridges.items() if state == "up"} == {plug.network for plug in wanted[-1]}
    assert {(pair.endpoint, pair.network, pair.interface, frozenset(pair.addresses)) for pair in kernel.pairs} == {
        (plug.endpoint, plug.network, plug.interface, frozenset(plug.addresses)) for plug in wanted[-1]
    }
    assert all(pair.joined and pair.up for pair in kernel.pairs)


@given(wishes(), st.integers(0, 1 << 32))
def test_overlay_plan_contains_no_unnecessary_operation(plugs: list[Plug], seed: int) -> None:
    kernel = KernelModel()
    carry_out(kernel, plugs)
    damage(kernel, random.Random(seed))
    operations = plan(plugs, kernel.found())
    for left_out in operations:
        other = copy.deepcopy(kernel)
        with suppress(LookupError):  # later operations may depend on the omitted one
            for operation in operations:
                for step in other.steps(operation) if operation is not left_out else ():
                    step()
        assert plan(plugs, other.found())


@given(wishes().filter(bool), st.data())
def test_overlay_plan_touches_only_the_damaged_interface(plugs: list[Plug], data: st.DataObject) -> None:
    kernel = KernelModel()
    carry_out(kernel, plugs)
    hurt = data.draw(st.sampled_from(kernel.pairs))
    hurt.addresses.clear()
    hurt.subnets.clear()
    (only,) = plan(plugs, kernel.found())
    assert isinstance(only, Configure)
    assert (only.plug.endpoint, only.plug.network) == (hurt.endpoint, hurt.network)
