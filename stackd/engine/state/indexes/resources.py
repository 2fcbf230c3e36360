"""Arithmetic on resource reservations: CPU, memory and generic resources (semantics 13).

Limits, including the PID limit, are enforced by the runtime and not handled here. A generic resource is either a count or a set
of names. A task requests an amount and is assigned a count or names, which it holds until it has stopped.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from stackd.spec.stack import GenericResource, Resources

Generic = tuple[GenericResource, ...]
"""Generic resources with one entry per kind, sorted by kind."""

NOTHING = Resources()


def covers(available: Resources, wanted: Resources) -> bool:
    """Return True if `available` satisfies `wanted`. A resource that is not requested fits even if it is overcommitted."""
    return not (
        (wanted.nano_cpus and wanted.nano_cpus > available.nano_cpus)
        or (wanted.memory_bytes and wanted.memory_bytes > available.memory_bytes)
        or (wanted.generic and not _enough(available.generic, wanted.generic))
    )


def _enough(available: Generic, wanted: Generic) -> bool:
    has = {one.kind: one.amount + len(one.names) for one in available}
    names = {(one.kind, name) for one in available for name in one.names}
    return all(
        one.amount + len(one.names) <= has.get(one.kind, 0) and all((one.kind, name) in names for name in one.names)
        for one in wanted
    )


def claim(available: Generic, wanted: Generic) -> Generic:
    """Return the generic resources, such as GPUs, to assign to a task that requests `wanted`. Units that it doesn't name are
    taken in order. `available` must be sufficient.
    """
    named = {one.kind: one.names for one in available if one.names}

    def units(one: GenericResource) -> GenericResource:
        others = tuple(name for name in named[one.kind] if name not in one.names)
        return GenericResource(kind=one.kind, names=(*one.names, *others[: one.amount]))

    return _canonical(units(one) if one.kind in named else one for one in wanted)


def plus(left: Resources, right: Resources) -> Resources:
    """Return the sum of two amounts of CPU, memory and generic resources. A named generic resource that is in both is counted
    twice.
    """
    return Resources(
        nano_cpus=left.nano_cpus + right.nano_cpus,
        memory_bytes=left.memory_bytes + right.memory_bytes,
        generic=_canonical((*left.generic, *right.generic)) if left.generic or right.generic else (),
    )


def minus(left: Resources, right: Resources) -> Resources:
    """Subtract resources. The result is negative if a node has shrunk below its reservations."""
    return Resources(
        nano_cpus=left.nano_cpus - right.nano_cpus,
        memory_bytes=left.memory_bytes - right.memory_bytes,
        generic=_without(left.generic, right.generic) if right.generic else left.generic,
    )


def unreserved(described: Resources, reserved: Resources) -> Resources:
    """Return a node's resources minus the reservations of its tasks.

    If the node changed a generic resource between counted and named, the number in use is still subtracted.
    """
    rest = minus(described, Resources(nano_cpus=reserved.nano_cpus, memory_bytes=reserved.memory_bytes))
    if not described.generic or not reserved.generic:
        return rest
    used = {one.kind: one for one in reserved.generic}
    return Resources(
        nano_cpus=rest.nano_cpus,
        memory_bytes=rest.memory_bytes,
        generic=tuple(_left_of(one, used[one.kind]) if one.kind in used else one for one in described.generic),
    )


def _left_of(described: GenericResource, used: GenericResource) -> GenericResource:
    if not described.names:
        return GenericResource(kind=described.kind, amount=described.amount - used.amount - len(used.names))
    names = tuple(name for name in described.names if name not in used.names)
    return GenericResource(kind=described.kind, names=names[: max(0, len(names) - used.amount)])


def returned(available: Resources, held: Resources) -> Resources:
    """Return `available` plus the resources that a task will release. Each named resource appears only once."""
    if not held.generic:
        return Resources(
            nano_cpus=available.nano_cpus + held.nano_cpus,
            memory_bytes=available.memory_bytes + held.memory_bytes,
            generic=available.generic,
        )
    both = plus(available, held)
    once = tuple(
        GenericResource(kind=one.kind, amount=one.amount, names=tuple(dict.fromkeys(one.names))) for one in both.generic
    )
    return Resources(nano_cpus=both.nano_cpus, memory_bytes=both.memory_bytes, generic=once)


def still_offered(described: Resources, held: Resources) -> Resources:
    """Return a task's resources without the generic ones that its node no longer offers, which a replacement cannot inherit."""
    if not held.generic:
        return held
    offered = {one.kind: one for one in described.generic}
    generic = _canonical(
        GenericResource(
            kind=one.kind,
            amount=0 if offered[one.kind].names else one.amount,
            names=tuple(name for name in one.names if name in offered[one.kind].names),
        )
        for one in held.generic
        if one.kind in offered
    )
    return Resources(nano_cpus=held.nano_cpus, memory_bytes=held.memory_bytes, generic=generic)


def beyond(wanted: Resources, held: Resources) -> Resources:
    """Return the resources that a replacement task needs (`wanted`) beyond those that the old task already holds. The result is
    never negative, so the old task's surplus is not given to other tasks.
    """
    shared = overlap(wanted, held)
    return minus(wanted, shared)


def overlap(left: Resources, right: Resources) -> Resources:
    """Return the intersection of two sets of resources."""
    generic: Generic = ()
    if left.generic and right.generic:
        other = {one.kind: one for one in right.generic}
        generic = _canonical(_common(one, other[one.kind]) for one in left.generic if one.kind in other)
    return Resources(
        nano_cpus=min(left.nano_cpus, right.nano_cpus),
        memory_bytes=min(left.memory_bytes, right.memory_bytes),
        generic=generic,
    )


def _common(left: GenericResource, right: GenericResource) -> GenericResource:
    names = tuple(name for name in left.names if name in right.names)
    return GenericResource(kind=left.kind, amount=min(left.amount, right.amount), names=names)


def _canonical(resources: Iterable[GenericResource]) -> Generic:
    """Normalize generic resources to one sorted, non-empty entry per kind, so that equal contents compare equal."""
    amounts: Counter[str] = Counter()
    names: dict[str, list[str]] = {}
    for one in resources:
        amounts[one.kind] += one.amount
        names.setdefault(one.kind, []).extend(one.names)
    return tuple(
        GenericResource(kind=kind, amount=amounts[kind], names=tuple(sorted(names[kind])))
        for kind in sorted(names)
        if amounts[kind] or names[kind]
    )


def _without(left: Generic, right: Generic) -> Generic:
    """Subtract generic resources name by name. A name that `left` holds twice is removed only once."""
    gone = {one.kind: one for one in right}
    return _canonical(
        GenericResource(
            kind=one.kind,
            amount=one.amount - gone[one.kind].amount,
            names=tuple((Counter(one.names) - Counter(gone[one.kind].names)).elements()),
        )
        if one.kind in gone
        else one
        for one in left
    )
