"""Resolution of an untrusted manifest to a storable image: platform selection, config parsing and digest verification."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from typing import BinaryIO

from stackd.base.errors import StackdError
from stackd.images.model import Config, Descriptor, Image, Manifest, Platform, chosen, parsed, settings_of
from stackd.images.room import Room
from stackd.images.store import Offer

TEXT_BYTES = 4 << 20
"""Maximum size of a manifest or image config, in bytes. Registries reject larger ones."""

Read = Callable[[Descriptor], bytes]
"""Function that returns a small blob: a manifest, an index or an image config."""

Copy = Callable[[Descriptor, BinaryIO], None]
"""Function that writes a layer to a file."""


def offer_of(name: str, top: Descriptor, platform: Platform, read: Read, copy: Copy) -> Offer:
    """Resolve a manifest or index to the image for one platform.

    Raises StackdError with image.malformed, image.platform or image.damaged, and the errors of `read`.
    """
    manifest = parsed(checked(read(top), top, name), Manifest, f"the manifest of {name}")
    if manifest.manifests:
        one = chosen(manifest.manifests, platform, name)
        manifest = parsed(checked(read(one), one, name), Manifest, f"the manifest of {name}")
    if manifest.config is None:
        raise StackdError("image.malformed", f"{name} is not an image: its manifest has no config")
    said = checked(read(manifest.config), manifest.config, name)
    image = image_of(name, said, platform, top.digest)
    layers = manifest.layers
    if len(layers) != len(image.layers):
        raise StackdError("image.malformed", f"{name} has {len(layers)} layers, but its config lists {len(image.layers)}")
    return Offer(image, lambda number, file: copy(layers[number], file))


def image_of(name: str, said: bytes, platform: Platform, digest: str = "", *, is_loaded: bool = False) -> Image:
    """Build an image record from its config JSON. Raises StackdError with image.malformed, or image.platform if the image
    cannot run on `platform`.
    """
    config = parsed(said, Config, f"the config of {name}")
    if (config.os, config.architecture or platform.architecture) != (platform.os, platform.architecture):
        raise StackdError("image.platform", f"{name} is for {config.platform}, and this node is {platform}")
    if not config.rootfs.diff_ids:
        raise StackdError("image.malformed", f"{name} has no layers")
    return Image(
        name=name,
        id=hashlib.sha256(said).hexdigest(),
        digest=digest,
        platform=str(config.platform),
        layers=tuple(one.removeprefix("sha256:") for one in config.rootfs.diff_ids),
        settings=settings_of(config),
        is_loaded=is_loaded,
    )


def checked(data: bytes, wanted: Descriptor, name: str) -> bytes:
    """Return `data` if it matches the descriptor's digest. Raises StackdError("image.damaged") otherwise."""
    if f"sha256:{hashlib.sha256(data).hexdigest()}" != wanted.digest:
        raise damaged(name, wanted)
    return data


def copy_checked(pieces: Iterable[bytes], file: BinaryIO, wanted: Descriptor, name: str, room: Room) -> None:
    """Write chunks to a file. Raises StackdError("image.damaged") if their size or digest doesn't match the descriptor."""
    digest, left = hashlib.sha256(), wanted.size
    for piece in pieces:
        left -= len(piece)
        if left < 0:
            break
        digest.update(piece)
        room.take(len(piece))
        file.write(piece)
    if left or f"sha256:{digest.hexdigest()}" != wanted.digest:
        raise damaged(name, wanted)


def damaged(name: str, wanted: Descriptor) -> StackdError:
    """Return the error for a blob that doesn't match its digest."""
    return StackdError("image.damaged", f"{name} is damaged: content does not match digest {wanted.digest[:19]}")
