"""Tests of the arithmetic on resource reservations (semantics 13)."""

from __future__ import annotations

import pytest

from stackd.engine.state.indexes.resources import (
    NOTHING,
    beyond,
    claim,
    covers,
    minus,
    overlap,
    plus,
    returned,
    still_offered,
    unreserved,
)
from stackd.spec.stack import GenericResource, Resources


def counted(amount: int, kind: str = "gpu") -> GenericResource:
    return GenericResource(kind=kind, amount=amount)


def named(*names: str, kind: str = "gpu") -> GenericResource:
    return GenericResource(kind=kind, names=names)


def generic(*resources: GenericResource) -> Resources:
    return Resources(generic=resources)


def test_resource_fit_check_ignores_overcommitted_resources_that_are_not_requested() -> None:
    overcommitted = Resources(nano_cpus=-1, memory_bytes=5)
    assert covers(overcommitted, Resources(memory_bytes=5))
    assert not covers(overcommitted, Resources(memory_bytes=6))
    assert not covers(overcommitted, Resources(nano_cpus=1))


def test_resource_fit_check_compares_the_count_of_named_and_counted_resources() -> None:
    for offered in (counted(2), named("a", "b")):
        assert covers(generic(offered), generic(counted(2)))
        assert not covers(generic(offered), generic(counted(3)))
        assert not covers(generic(offered), generic(counted(1, kind="fpga")))


def test_generic_resource_request_gets_the_first_names_or_the_requested_amount() -> None:
    available = (counted(3, kind="fpga"), named("a", "b", "c"))
    wanted = (counted(2, kind="fpga"), counted(2))
    assert claim(available, wanted) == (counted(2, kind="fpga"), named("a", "b"))


def test_adding_and_subtracting_resources_tracks_named_generic_resources_by_name() -> None:
    both = plus(generic(named("b")), generic(named("a"), counted(1, kind="fpga")))
    assert both == generic(counted(1, kind="fpga"), named("a", "b"))
    assert minus(both, generic(named("b"))) == generic(counted(1, kind="fpga"), named("a"))


def test_free_resources_exclude_usage_when_a_resource_switches_between_named_and_counted() -> None:
    assert unreserved(generic(counted(3)), generic(named("a", "b"))).generic == (counted(1),)
    assert unreserved(generic(named("a", "b", "c")), generic(counted(2))).generic == (named("a"),)


def test_releasing_a_named_resource_does_not_list_it_twice() -> None:
    assert returned(generic(named("a")), generic(named("a", "b"))) == generic(named("a", "b"))


@pytest.mark.parametrize(
    ("described", "held", "passed_on"),
    [
        ((named("a", "b"),), (named("a"),), (named("a"),)),
        ((named("b"),), (named("a", "b"),), (named("b"),)),  # the node has lost one of them
        ((), (named("a"),), ()),
        ((counted(2),), (counted(2),), (counted(2),)),
        ((named("a", "b"),), (counted(2),), ()),  # it was counted and is now named, so the names held are unknown
        ((counted(2),), (named("a"),), ()),
        ((counted(1, kind="fpga"),), (counted(1, kind="fpga"), named("a")), (counted(1, kind="fpga"),)),
    ],
)
def test_replacement_task_does_not_inherit_generic_resources_the_node_no_longer_has(
    described: tuple[GenericResource, ...], held: tuple[GenericResource, ...], passed_on: tuple[GenericResource, ...]
) -> None:
    of_task = Resources(nano_cpus=1, memory_bytes=2, generic=held)
    left = still_offered(Resources(generic=described), of_task)
    assert left == Resources(nano_cpus=1, memory_bytes=2, generic=passed_on)


def test_replacement_task_always_inherits_the_reserved_cpu_and_memory() -> None:
    held = Resources(nano_cpus=4, memory_bytes=8)
    assert still_offered(NOTHING, held) == held


def test_extra_resources_that_a_replacement_task_needs_are_never_negative() -> None:
    held = Resources(nano_cpus=4, memory_bytes=8, generic=(named("a"),))
    wanted = Resources(nano_cpus=6, memory_bytes=2, generic=(named("a", "b"),))
    assert beyond(wanted, held) == Resources(nano_cpus=2, generic=(named("b"),))
    assert overlap(wanted, held) == Resources(nano_cpus=4, memory_bytes=2, generic=(named("a"),))
