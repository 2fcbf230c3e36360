"""Decides whether existing images can stand in for a base whose build has failed (design/builds). No I/O.

Builds are known by any key. Only an `optional` one can be left out: it is inactive, and stackd has never built it.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import NamedTuple

from stackd.spec.builds.recipe import BuildRecipe

MAX_FALLBACK_IMAGES = 16

Uses = Mapping[str, Mapping[str, str]]
"""For each build, the build behind each name in its Dockerfile that stands for one."""


class Bypass(NamedTuple):
    """The existing images that are used as `stand_ins`, and the builds that are `left_out` for them."""

    stand_ins: tuple[str, ...]
    left_out: frozenset[str]


def uses_of(recipes: Mapping[str, BuildRecipe]) -> Uses:
    return {inputs: {base.name: base.inputs for base in recipe.bases} for inputs, recipe in recipes.items()}


def fallback_images(uses: Uses, build: str, optional: Container[str]) -> tuple[str, ...]:
    """Return the images to look for if a build fails: its own, and those of the optional builds that need it."""
    if build not in optional:
        return ()
    names = []
    affected = [build]
    for base in affected:
        for user, name in _users(uses, base):
            names.append(name)
            if user in optional and user not in affected:
                affected.append(user)
    return tuple(dict.fromkeys(names))[:MAX_FALLBACK_IMAGES]


def find_bypass(uses: Uses, failed: str, optional: Container[str], existing: Container[str]) -> Bypass | None:
    """Return how the other builds can do without a `failed` one, given the `existing` images, or None if any can't."""
    if failed not in optional:
        return None
    stand_ins = set()
    left_out = [failed]
    for base in left_out:
        for user, name in _users(uses, base):
            if name in existing:
                stand_ins.add(name)
            elif user not in optional:
                return None
            elif user not in left_out:
                left_out.append(user)
    if not stand_ins:
        return None
    return Bypass(tuple(sorted(stand_ins)), frozenset(left_out))


def _users(uses: Uses, base: str) -> list[tuple[str, str]]:
    return [(user, name) for user, bases in uses.items() for name, used in bases.items() if used == base]


def describe_bypass(subject: str, stand_ins: tuple[str, ...]) -> str:
    return f"the build of the inactive service {subject} has failed, so the existing image {', '.join(stand_ins)} is used"
