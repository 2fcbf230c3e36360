"""Tells which commit each built image is from, and names the image after it. No I/O."""

from __future__ import annotations

from collections import defaultdict

from stackd.engine.state.images.pushed_images import images_of_manifests
from stackd.engine.state.releases.history import releases_of
from stackd.engine.state.view import View
from stackd.spec.builds.recipe import BUILT_IMAGES, is_built_name

_DIGITS_IN_IMAGE_NAME = 7
_REBUILD_DIGITS = 4


def image_commits(view: View) -> dict[str, dict[str, str]]:
    """Return the commit of each built image by stack: that of its build or, once that is forgotten, of its first release."""
    by_stack: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for build in view.builds.values():
        by_stack[build.stack] |= {image.name: build.hotfix or build.commit for image in build.images}
    for stack, commits in by_stack.items():
        for release in releases_of(view, stack):
            for name in filter(is_built_name, images_of_manifests(view, [release.manifest])):
                commits.setdefault(name, release.label)
    return dict(by_stack)


def image_labels(view: View) -> dict[str, dict[str, str]]:
    """Return labels such as `shop@3f2a91c`, by stack and image. That of a rebuild ends with the start of the image's hash."""
    rebuilt = {image.name for build in view.builds.values() for image in build.images[1:]}

    def label(image: str, commit: str) -> str:
        name, _, content = image.removeprefix(BUILT_IMAGES).partition(":")
        suffix = f"+{content[:_REBUILD_DIGITS]}" if image in rebuilt else ""
        return f"{name}@{commit[:_DIGITS_IN_IMAGE_NAME]}{suffix}"

    return {
        stack: {image: label(image, commit) for image, commit in commits.items()}
        for stack, commits in image_commits(view).items()
    }
