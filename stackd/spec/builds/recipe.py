"""The options of a git source's builds, and the names of their images (design/builds). No I/O."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from typing import Annotated, NamedTuple

from msgspec.structs import replace

from stackd.base.levels import since
from stackd.base.records import Pairs, Record
from stackd.spec.document import BuildDocument
from stackd.spec.env.commit_id import COMMIT_MARKER, replace_in_pairs
from stackd.spec.stack import CONTAINER, ServiceSpec

BUILT_IMAGES = "stackd.internal/"
"""The start of each built image's name. No public registry has it, and no user can push to it."""

DIGITS = 32
"""Length of the hashes that identify a build's inputs and an image's content. An approval relies on both."""

_UNBUILT = "unbuilt-"

_WITHOUT_EFFECT = frozenset({"tags", "cache_to"})
"""Keys of `build` that don't change the image."""


class EnvFile(Record):
    """The plain variables of a stack, as the `text` of a file at `path` in a build's context."""

    path: str
    text: str


class ServiceBuild(NamedTuple):
    """A service's `build` section, with its `image` and `platform`."""

    service: str
    image: str
    platform: str
    section: BuildDocument
    needs_active_profile: bool = False

    @property
    def only_platform(self) -> str:
        """Return the platform if the file leaves no choice, or else ""."""
        if not self.platform and len(set(self.section.platforms)) == 1:
            return self.section.platforms[0]
        return self.platform


class BuildBase(Record):
    """A `name` in a Dockerfile that stands for the image of another `service`, whose build has these `inputs`."""

    name: str
    service: str
    inputs: str


class BuildSecret(Record):
    """The stack's secret `key`, which a Dockerfile mounts by its `id`. Its value is in `file`, or in that file's `variable`."""

    id: str
    key: str
    variable: str = ""
    file: str = ""


class SecretValues(Record):
    """The secrets of one build by ID. They are never stored. Only builds of the same `scope` share Docker's cache."""

    scope: str
    values: tuple[tuple[str, bytes], ...]

    def __repr__(self) -> str:
        return f"SecretValues(<{len(self.values)} secrets>)"


class BuildRecipe(Record):
    """The options of one build. `context` and `dockerfile` start at the top of the repository."""

    context: str
    dockerfile: str
    args: Pairs = ()
    labels: Pairs = ()
    extra_hosts: tuple[str, ...] = ()
    network: str = ""
    target: str = ""
    platform: str = ""
    env_file: Annotated[EnvFile | None, since(10)] = None
    commit: Annotated[str, since(10)] = ""
    """The value of `${STACKD_COMMIT}`, if the build uses it. It isn't among the inputs."""
    pull: Annotated[bool, since(10)] = False
    no_cache: Annotated[bool, since(10)] = False
    bases: Annotated[tuple[BuildBase, ...], since(10)] = ()
    secrets: Annotated[tuple[BuildSecret, ...], since(10)] = ()
    withheld_files: Annotated[tuple[str, ...], since(10)] = ()
    """The files of the commit that the build doesn't get, because its stack's build secrets are encrypted in them."""

    def for_commit(self, commit: str) -> BuildRecipe:
        """Return the recipe with a `commit`, if that makes a difference."""
        recipe = replace(self, commit=commit)
        return self if recipe.filled() == self else recipe

    def filled(self) -> BuildRecipe:
        """Return the recipe as Docker gets it, with the ID of its `commit` in place of the marker."""
        if not self.commit:
            return self
        env_file = self.env_file
        if env_file is not None:
            env_file = replace(env_file, text=env_file.text.replace(COMMIT_MARKER, self.commit))
        args = replace_in_pairs(self.args, COMMIT_MARKER, self.commit)
        labels = replace_in_pairs(self.labels, COMMIT_MARKER, self.commit)
        return replace(self, args=args, labels=labels, env_file=env_file, commit="")

    def as_document(self) -> BuildDocument:
        """Return the options as a `build` section without paths."""
        return BuildDocument(
            args=dict(self.args),
            labels=dict(self.labels),
            extra_hosts=self.extra_hosts,
            network=self.network,
            target=self.target,
            pull=self.pull,
            no_cache=self.no_cache,
        )


def unsupported_keys(build: BuildDocument) -> list[str]:
    """Return the keys of a `build` section with which stackd can't build."""
    return sorted(set(build.other_keys) - _WITHOUT_EFFECT)


def unused_keys(build: BuildDocument) -> list[str]:
    """Return the keys of a `build` section that a source's build leaves out, because the image is the same without them."""
    keys = _WITHOUT_EFFECT.intersection(build.other_keys)
    if build.cache_from:
        keys |= {"cache_from"}
    return sorted(keys)


def inputs_with_bases(own: str, bases: tuple[BuildBase, ...]) -> str:
    """Extend the hash of a build's `own` inputs by those of its bases."""
    if not bases:
        return own
    named = [(base.name, base.inputs) for base in bases]
    return own + hashlib.sha256(ascii(named).encode()).hexdigest()[:DIGITS]


def dependent_inputs(recipes: Mapping[str, BuildRecipe], inputs: str) -> list[str]:
    """Return the `inputs` of a build, and of all among `recipes` that use its image, also through others."""
    found = [inputs]
    for used in found:
        for other, recipe in recipes.items():
            if other not in found and any(base.inputs == used for base in recipe.bases):
                found.append(other)
    return found


def own_inputs(inputs: str) -> str:
    """Return the hash of a build's inputs without its bases."""
    return inputs[:DIGITS]


def built_name(stack: str, content: str) -> str:
    """Return the name of a stack's built image, from the hash of its content."""
    return f"{BUILT_IMAGES}{_name_part(stack)}:{content[:DIGITS]}"


def unbuilt_name(stack: str, inputs: str) -> str:
    """Return the name that stands for the image of a build until it exists. It is never deployed."""
    return f"{BUILT_IMAGES}{_name_part(stack)}:{_UNBUILT}{inputs}"


def is_built_name(image: str) -> bool:
    """Return True if an image comes from a source's build, or stands for one."""
    return image.startswith(BUILT_IMAGES)


def is_preview_name(image: str) -> bool:
    """Return True if a built image is named like a pull request's. That only decides how soon it goes once nothing needs it."""
    return is_built_name(image) and re.search("-pr-[0-9]+:", image) is not None


def unbuilt_inputs(image: str) -> str:
    """Return the hash of the inputs that an `unbuilt_name` stands for, or "" for any other image."""
    if not is_built_name(image):
        return ""
    return image.partition(f":{_UNBUILT}")[2]


def with_built_image(service: ServiceSpec, image: str, platform: str = "") -> ServiceSpec:
    """Return a service that runs a built image, which is never pulled. A `platform` keeps it off other kinds of nodes."""
    container = service.task.container
    container = replace(container, image=image, pull_policy="never", platform=container.platform or platform)
    return replace(service, task=replace(service.task, container=container, executor=service.task.executor or CONTAINER))


def _name_part(stack: str) -> str:
    """Return a stack's name in the form that an image's name allows."""
    return re.sub("[^a-z0-9]+", "-", stack.lower()).strip("-")
