"""Commits of several stacks, and the releases that they leave."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.releases.history import release_images, releases_of
from tests.support.builders.engine import a_spec, settings
from tests.unit.engine.sources.moved_sources_support import INFRA


def push(cluster, label, wanted=None, rounds=40, **images):
    """Deploy a commit that has these stacks, each with one service, and let it take its course."""
    parts = [
        cluster.deployment(("web", a_spec(image), wanted or settings(1)), stack=name, source="infra", principal=INFRA)
        for name, image in images.items()
    ]
    prune = tuple(row.name for row in cluster.view.stacks.values() if row.name not in images)
    cluster.submit(replace(parts[0], label=label, stacks=tuple(part.stacks[0] for part in parts), prune=prune))
    cluster.rounds(rounds)


def listed(cluster, stack="shop"):
    return [(one.number, one.label, release_images(cluster.view, one)["web"]) for one in releases_of(cluster.view, stack)]


def running(cluster):
    return {row.name: "".join(cluster.images(f"{row.name}_web")) for row in cluster.view.stacks.values()}
