"""Resolution of an untrusted manifest to a storable image: platform selection, config parsing and digest verification."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from typing import BinaryIO

from stackd.base.errors import StackdError
from stackd.images.disk_space import DiskSpaceGuard
from stackd.images.model import (
    Descriptor,
    Image,
    ImageConfig,
    Manifest,
    Platform,
    extract_settings,
    parse_json,
    platform_mismatch,
    select_manifest,
)
from stackd.images.store import ImageSource

MAX_MANIFEST_BYTES = 4 << 20
"""Maximum size of a manifest or image config, in bytes. Registries reject larger ones."""

ReadBlob = Callable[[Descriptor], bytes]
"""Function that returns a small blob: a manifest, an index or an image config."""

CopyLayer = Callable[[Descriptor, BinaryIO], None]
"""Function that writes a layer to a file."""


def resolve_image(name: str, top: Descriptor, platform: Platform, read: ReadBlob, copy: CopyLayer) -> ImageSource:
    """Select the image for `platform` from the OCI manifest or index `top`, and return its metadata with a function that
    fetches its layers. `read` fetches manifests and configs, and `copy` writes a layer to a file.

    Raises StackdError with image.malformed, image.platform or image.damaged, and the errors of `read`.
    """
    manifest = parse_json(verify_digest(read(top), top, name), Manifest, f"the manifest of {name}")
    if manifest.manifests:
        one = select_manifest(manifest.manifests, platform, name)
        manifest = parse_json(verify_digest(read(one), one, name), Manifest, f"the manifest of {name}")
    if manifest.config is None:
        raise StackdError("image.malformed", f"{name} is not an image: its manifest has no config")
    config_json = verify_digest(read(manifest.config), manifest.config, name)
    image = image_from_config(name, config_json, platform, top.digest)
    layers = manifest.layers
    if len(layers) != len(image.layers):
        raise StackdError("image.malformed", f"{name} has {len(layers)} layers, but its config lists {len(image.layers)}")
    return ImageSource(image, lambda number, file: copy(layers[number], file))


def image_from_config(name: str, config_json: bytes, platform: Platform, digest: str = "", *, is_loaded: bool = False) -> Image:
    """Build an image record from its config JSON. Raises StackdError with image.malformed, or image.platform if the image
    cannot run on `platform`.
    """
    config = parse_json(config_json, ImageConfig, f"the config of {name}")
    if (config.os, config.architecture or platform.architecture) != (platform.os, platform.architecture):
        raise platform_mismatch(name, config.platform, platform)
    if not config.rootfs.diff_ids:
        raise StackdError("image.malformed", f"{name} has no layers")
    return Image(
        name=name,
        id=hashlib.sha256(config_json).hexdigest(),
        digest=digest,
        platform=str(config.platform),
        layers=tuple(one.removeprefix("sha256:") for one in config.rootfs.diff_ids),
        settings=extract_settings(config),
        is_loaded=is_loaded,
    )


def verify_digest(data: bytes, descriptor: Descriptor, name: str) -> bytes:
    """Return `data` if it matches the descriptor's digest. Raises StackdError("image.damaged") otherwise."""
    if f"sha256:{hashlib.sha256(data).hexdigest()}" != descriptor.digest:
        raise digest_mismatch_error(name, descriptor)
    return data


def copy_verified(
    chunks: Iterable[bytes], file: BinaryIO, descriptor: Descriptor, name: str, space_guard: DiskSpaceGuard
) -> None:
    """Write the chunks of an image layer to a file. Raises StackdError("image.damaged") if their size or digest doesn't match
    the layer's OCI descriptor.
    """
    digest, left = hashlib.sha256(), descriptor.size
    for chunk in chunks:
        left -= len(chunk)
        if left < 0:
            break
        digest.update(chunk)
        space_guard.reserve(len(chunk))
        file.write(chunk)
    if left or f"sha256:{digest.hexdigest()}" != descriptor.digest:
        raise digest_mismatch_error(name, descriptor)


def digest_mismatch_error(name: str, descriptor: Descriptor) -> StackdError:
    """Return the error for a blob that doesn't match its digest."""
    return StackdError("image.damaged", f"{name} is damaged: content does not match digest {descriptor.digest[:19]}")
