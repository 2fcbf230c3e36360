"""Image manifests and configs (OCI image-spec and Docker's equivalents), and the stored image record. No I/O.

Images are untrusted input: a document that violates its format is rejected.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any

import msgspec

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.base.records import Record
from stackd.base.time import Duration
from stackd.spec.stack import Healthcheck

LAYERS_LIMIT = 127
"""Maximum number of layers in an image, the same as Docker's limit."""

Digest = Annotated[str, msgspec.Meta(pattern=r"\Asha256:[0-9a-f]{64}\Z")]

_REFERRER_ANNOTATIONS = {"io.containerd.manifest.subject", "vnd.docker.reference.digest"}
"""Annotations of an index entry that describes another image, such as a signature or an attestation."""


class Platform(msgspec.Struct, frozen=True):
    """An image platform, `os/architecture[/variant]`, using Go's GOOS and GOARCH names."""

    os: str = "linux"
    architecture: str = ""
    variant: str = ""

    def __str__(self) -> str:
        return "/".join(filter(None, (self.os, self.architecture, self.variant)))


class Descriptor(msgspec.Struct, frozen=True, rename="camel"):
    """An OCI content descriptor: a reference to a blob by digest."""

    digest: Digest
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    media_type: str = ""
    platform: Platform | None = None
    annotations: dict[str, str] | None = None

    @property
    def is_attestation(self) -> bool:
        """Return True if this entry of an index only describes an image. Its config doesn't tell: since Docker 29.7, it is
        empty.
        """
        if self.platform is not None and self.platform.os == "unknown":
            return True
        return not _REFERRER_ANNOTATIONS.isdisjoint(self.annotations or ())


class Manifest(msgspec.Struct, frozen=True, rename="camel"):
    """An image manifest, or a multi-platform index if `manifests` is set."""

    config: Descriptor | None = None
    layers: Annotated[tuple[Descriptor, ...], msgspec.Meta(max_length=LAYERS_LIMIT)] = ()
    manifests: tuple[Descriptor, ...] = ()

    @property
    def images(self) -> list[Descriptor]:
        """Return the entries of an index without the signatures and attestations."""
        return [entry for entry in self.manifests if not entry.is_attestation]


class ImageHealthcheck(msgspec.Struct, frozen=True, rename="pascal"):
    """The health check in an image config. Durations are in nanoseconds."""

    test: tuple[str, ...] | None = None
    interval: int = 0
    timeout: int = 0
    start_period: int = 0
    start_interval: int = 0
    retries: int = 0


class ContainerDefaults(msgspec.Struct, frozen=True, rename="pascal"):
    """Default container settings in an image config."""

    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    env: tuple[str, ...] | None = None
    user: str = ""
    working_dir: str = ""
    volumes: dict[str, Any] | None = None
    healthcheck: ImageHealthcheck | None = None
    stop_signal: str = ""
    shell: tuple[str, ...] | None = None
    exposed_ports: dict[str, Any] | None = None


class RootFs(msgspec.Struct, frozen=True):
    """The `rootfs` section of an image config: digests of the uncompressed layers, bottom layer first."""

    diff_ids: Annotated[tuple[Digest, ...], msgspec.Meta(max_length=LAYERS_LIMIT)] = ()


class ImageConfig(msgspec.Struct, frozen=True):
    """An OCI image config document."""

    rootfs: RootFs
    os: str = "linux"
    architecture: str = ""
    variant: str = ""
    config: ContainerDefaults | None = None

    @property
    def platform(self) -> Platform:
        return Platform(self.os, self.architecture, self.variant)


class ImageSettings(Record):
    """The container defaults from an image's config (entrypoint, command, environment and so on) that stackd applies when it
    runs the image.
    """

    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    volumes: tuple[str, ...] = ()
    healthcheck: Healthcheck | None = None
    stop_signal: str = ""
    port: int = 0


class Image(Record):
    """Metadata of a container image stored on this node.

    `name` is in the short form that Docker displays. `digest` is the manifest or index digest, or "" if the image was never in
    a registry. `id` is the config digest. `layers` are diff IDs without `sha256:`, bottom layer first. `is_loaded` means that
    the image came from a file and cannot be pulled again.
    """

    name: str
    id: str
    digest: str = ""
    platform: str = ""
    layers: tuple[str, ...] = ()
    settings: ImageSettings = ImageSettings()
    is_loaded: bool = False
    from_cluster: bool = False
    """True for the node's copy of an image that was pushed to the cluster."""

    @property
    def is_pulled(self) -> bool:
        return bool(self.digest) and not self.is_loaded  # an OCI archive has a digest too


def parse_json[T](data: bytes, kind: type[T], what: str) -> T:
    """Decode untrusted JSON as `kind`. Raises StackdError("image.malformed")."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise StackdError("image.malformed", f"{what} is malformed: {error}") from error


def extract_settings(config: ImageConfig) -> ImageSettings:
    """Extract the container defaults that stackd supports, such as entrypoint, environment and health check, from an OCI image
    config.
    """
    declared = config.config or ContainerDefaults()
    return ImageSettings(
        entrypoint=declared.entrypoint or (),
        command=declared.cmd or (),
        env=declared.env or (),
        user=declared.user,
        working_dir=declared.working_dir,
        volumes=tuple(sorted(declared.volumes or ())),
        healthcheck=_healthcheck(declared.healthcheck, declared.shell),
        stop_signal=declared.stop_signal,
        port=lowest_tcp_port(declared.exposed_ports or ()),
    )


def lowest_tcp_port(exposed: Iterable[str]) -> int:
    """Return the lowest TCP port among the keys of `ExposedPorts`, such as `80/tcp`, or 0 if there is none."""
    return min(filter(None, (whole_number(key.removesuffix("/tcp"), 1, 65_535) for key in exposed)), default=0)


def _healthcheck(declared: ImageHealthcheck | None, shell: tuple[str, ...] | None) -> Healthcheck | None:
    if declared is None or not declared.test:
        return None
    test = declared.test
    if shell and test[0] == "CMD-SHELL":
        test = ("CMD", *shell, *test[1:])
    return Healthcheck(
        test=test,
        interval_ns=Duration(declared.interval),
        timeout_ns=Duration(declared.timeout),
        start_period_ns=Duration(declared.start_period),
        start_interval_ns=Duration(declared.start_interval),
        retries=declared.retries,
    )


_MACHINES = {
    "x86_64": Platform("linux", "amd64"),
    "aarch64": Platform("linux", "arm64", "v8"),
    "armv7l": Platform("linux", "arm", "v7"),
    "armv6l": Platform("linux", "arm", "v6"),
    "i686": Platform("linux", "386"),
}
"""Image platforms by kernel machine name (`uname -m`)."""

_DEFAULT_VARIANTS = {"amd64": "v1", "arm64": "v8", "arm": "v7"}
"""The CPU variant that a platform without one stands for, as in containerd."""


def parse_platform(text: str, machine: str) -> Platform:
    """Parse `os/architecture[/variant]`. Omitted parts default to those of `machine` (`uname -m`)."""
    host_platform = _MACHINES.get(machine, Platform("linux", machine))
    system, _, rest = text.partition("/")
    word, _, variant = rest.partition("/")
    architecture = _MACHINES[word].architecture if word in _MACHINES else word or host_platform.architecture
    return Platform(
        system or host_platform.os,
        architecture,
        variant or host_platform.variant * (architecture == host_platform.architecture),
    )


def platform_mismatch(name: str, image: Platform, node: Platform) -> StackdError:
    """Return the error for an image that was built for another platform than the node's."""
    hint = f"build the image with `docker build --platform {node}`"
    return StackdError("image.platform", f"{name} is for {image}, and this node is {node}", hint=hint)


def select_manifest(manifests: Iterable[Descriptor], wanted: Platform, name: str) -> Descriptor:
    """Return the manifest for the `wanted` platform from a multi-platform image index, preferring the newest compatible CPU
    variant. Raises StackdError("image.platform").
    """
    known = [(entry.platform, entry) for entry in manifests if entry.platform is not None and not entry.is_attestation]
    newest = wanted.variant or _DEFAULT_VARIANTS.get(wanted.architecture, "")
    compatible = [
        (platform.variant, one)
        for platform, one in known
        if (platform.os, platform.architecture) == (wanted.os, wanted.architecture) and platform.variant <= newest
    ]
    if not compatible:
        available = ", ".join(sorted({str(platform) for platform, _ in known})) or "nothing"
        raise StackdError("image.platform", f"{name} has no manifest for {wanted}, only for {available}")
    return max(compatible, key=lambda pair: pair[0])[1]
