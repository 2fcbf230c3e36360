"""The control service methods with which `stackd sync --build` and `--rebuild` supply the images of a source's builds."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_ON_ADMISSION, Scope, Targets
from stackd.engine.state.values import UserRole
from stackd.spec.builds.recipe import BuildSecret, EnvFile


class BuildsRequest(Message, frozen=True, kw_only=True):
    """Request about the builds of a source's newest commit, in `stacks` or else in all that the caller may change. With
    `is_rebuild`, it includes those that have an image. `level` is the feature level of the orders that the caller understands.
    """

    source: str
    stacks: tuple[str, ...] = ()
    is_rebuild: bool = False
    level: int = 9


class BuildOrder(Message, frozen=True, kw_only=True):
    """The description of one build for `services`. `context` and `dockerfile` are paths from the top of `commit`."""

    build: str
    attempt: int
    stack: str
    services: str
    commit: str
    context: str
    dockerfile: str
    platform: str = ""
    target: str = ""
    network: str = ""
    args: tuple[tuple[str, str], ...] = ()
    labels: tuple[tuple[str, str], ...] = ()
    extra_hosts: tuple[str, ...] = ()
    pull: bool = False
    no_cache: bool = False
    bases: tuple[tuple[str, str], ...] = ()
    """Each name in the Dockerfile that stands for another service's image, with that `build`."""
    is_rebuild: bool = False
    env_file: EnvFile | None = None
    secrets: tuple[BuildSecret, ...] = ()
    withheld_files: tuple[str, ...] = ()
    images_to_check: tuple[str, ...] = ()
    """The images to look for if the build fails."""


class BuildOrders(Message, frozen=True, kw_only=True):
    """The builds whose images the cluster lacks, and the other `bases` that the caller's Docker needs for them."""

    items: tuple[BuildOrder, ...]
    bases: tuple[BuildOrder, ...] = ()


class PushBuildRequest(Message, frozen=True, kw_only=True):
    """Request to record an uploaded archive or layout as the image of a build. Only a rebuild `replaces` an image."""

    build: str
    content: str
    replaces: bool = False
    base_digests: tuple[tuple[str, str], ...] = ()


class PushedBuild(Message, frozen=True, kw_only=True):
    """The image that a build has now."""

    image: str


class FailBuildRequest(Message, frozen=True, kw_only=True):
    """Request to record that an attempt at a build has failed, and which of its `images_to_check` exist."""

    build: str
    attempt: int
    error: str
    last_lines: tuple[str, ...] = ()
    existing_images: tuple[str, ...] = ()
    missing_images: tuple[str, ...] = ()


class RecordedFailure(Message, frozen=True, kw_only=True):
    """The effect of a failure. If the build `is_replaced`, its stack needs others now, which may start from its `stand_ins`."""

    is_replaced: bool = False
    stand_ins: tuple[str, ...] = ()


_STACKS_OF_SOURCE = Scope(lambda request: Targets(shared_sources=(request.source,), stacks=request.stacks))

BUILD_ORDERS = Unary("Control.BuildOrders", BuildsRequest, BuildOrders, needs=UserRole.DEPLOYER, scope=_STACKS_OF_SOURCE)
REBUILD_IMAGES = Unary("Control.RebuildImages", BuildsRequest, Empty, needs=UserRole.DEPLOYER, scope=_STACKS_OF_SOURCE)
PUSH_BUILD = Unary(
    "Control.PushBuild",
    PushBuildRequest,
    PushedBuild,
    needs=UserRole.DEPLOYER,
    timeout_seconds=3600.0,
    scope=CHECKED_ON_ADMISSION,
)
FAIL_BUILD = Unary("Control.FailBuild", FailBuildRequest, Empty, needs=UserRole.DEPLOYER, scope=CHECKED_ON_ADMISSION)
FAIL_CHECKED_BUILD = Unary(
    "Control.FailCheckedBuild", FailBuildRequest, RecordedFailure, needs=UserRole.DEPLOYER, scope=CHECKED_ON_ADMISSION
)
"""`FAIL_BUILD` for an order with `images_to_check`, whose failure may not stop its stack."""

BUILD_METHODS = methods_in(globals())
