"""Finds the builds whose images another build uses (design/builds). No I/O."""

from __future__ import annotations

from stackd.engine.state.images.built_images import available_images, usable_images
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState, build_key
from stackd.engine.state.values import PushedImage
from stackd.engine.state.view import View
from stackd.spec.builds.recipe import BuildBase


def upstream_build(view: View, source: Source, stack: str, inputs: str) -> Build | None:
    """Return the build with these inputs in the source that this one follows."""
    upstream = view.sources.get(source.after)
    if upstream is None:
        return None
    return view.builds.get(build_key(upstream.name, stack.removesuffix(source.suffix) + upstream.suffix, inputs))


def base_build(view: View, build: Build, base: BuildBase) -> Build | None:
    """Return the build of one of a build's bases. That of a hotfix may be stored only for the source before."""
    own = view.builds.get(build_key(build.source, build.stack, base.inputs))
    source = view.sources.get(build.source)
    if own is not None or source is None:
        return own
    return upstream_build(view, source, build.stack, base.inputs)


def base_image(view: View, build: Build, base: BuildBase) -> PushedImage | None:
    """Return the image of one of a build's bases, or None while it is missing or being rebuilt."""
    found = base_build(view, build, base)
    source = view.sources.get(build.source)
    if found is None or found.state is not BuildState.BUILT or source is None or view.cluster is None:
        return None
    usable = usable_images(source, found, available_images(view))
    if not usable:
        return None
    return next(image for image in view.cluster.images if image.name == usable[-1].name)


def awaited_bases(view: View, build: Build) -> list[str]:
    """Return the full names of the services whose images a build still lacks."""
    return [f"{build.stack}_{base.service}" for base in build.recipe.bases if base_image(view, build, base) is None]
