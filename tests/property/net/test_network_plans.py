"""Plans bring any kernel to what is wanted: whatever was there, whoever changed it, wherever a daemon was killed."""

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
    """Each endpoint on some networks, with one address or two, always the same: what a task was given doesn't change."""
    plugs = []
    for number, endpoint in enumerate(ENDPOINTS, start=2):
        for at in sorted(draw(st.sets(st.sampled_from(range(len(NETWORKS)))))):
            addresses = (f"10.0.{at}.{number}/24", *([f"fd00:{at}::{number}/64"] if at else []))
            plugs.append(Plug(endpoint, NETWORKS[at], f"eth{at + 1}", addresses))
    return plugs


def carry_out(kernel: KernelModel, plugs: list[Plug], steps: int = 1_000) -> None:
    """Follow a plan for so many steps."""
    for operation in plan(plugs, kernel.found()):
        for step in kernel.steps(operation):
            if not steps:
                return
            steps -= 1
            step()


def damage(kernel: KernelModel, dice: random.Random) -> None:
    """What somebody may do by hand."""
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
def test_a_plan_mends_whatever_there_is_also_after_a_crash(wanted: list[list[Plug]], steps: int, seed: int) -> None:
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
def test_a_plan_has_nothing_that_could_be_left_out(plugs: list[Plug], seed: int) -> None:
    kernel = KernelModel()
    carry_out(kernel, plugs)
    damage(kernel, random.Random(seed))
    operations = plan(plugs, kernel.found())
    for left_out in operations:
        other = copy.deepcopy(kernel)
        with suppress(LookupError):  # what builds on it
            for operation in operations:
                for step in other.steps(operation) if operation is not left_out else ():
                    step()
        assert plan(plugs, other.found())


@given(wishes().filter(bool), st.data())
def test_what_is_whole_is_left_alone(plugs: list[Plug], data: st.DataObject) -> None:
    kernel = KernelModel()
    carry_out(kernel, plugs)
    hurt = data.draw(st.sampled_from(kernel.pairs))
    hurt.addresses.clear()
    hurt.subnets.clear()
    (only,) = plan(plugs, kernel.found())
    assert isinstance(only, Configure)
    assert (only.plug.endpoint, only.plug.network) == (hurt.endpoint, hurt.network)
