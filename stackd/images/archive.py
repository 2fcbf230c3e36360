"""Reading images from tar archives: the legacy and current `docker save` formats, and OCI layouts."""

from __future__ import annotations

import gzip
import hashlib
import os
import tarfile
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

import msgspec

from stackd.base.errors import StackdError
from stackd.images.model import Descriptor, Image, Manifest, Platform, parsed
from stackd.images.offers import TEXT_BYTES, copy_checked, image_of, offer_of
from stackd.images.reference import stored_name
from stackd.images.room import Room
from stackd.images.store import ImageStore, Offer, Tell

_ENTRIES_LIMIT = 100_000
"""Maximum number of files in an image archive. A normal archive has only a few per layer."""

_GZIP = b"\x1f\x8b"
_CHUNK = 1 << 20

_NAME = "io.containerd.image.name"
_REFERENCE = "org.opencontainers.image.ref.name"
"""Annotations that name an image. containerd's holds a full name; OCI's holds a full name or only a tag, depending on the
tool.
"""


class _Saved(msgspec.Struct, frozen=True, rename="pascal"):
    """An entry in the manifest.json of a `docker save` archive."""

    config: str
    layers: tuple[str, ...] = ()
    repo_tags: tuple[str, ...] | None = None


def load(
    store: ImageStore, file: BinaryIO, platform: Platform, name: str, tell: Tell, *, lasting: bool = True
) -> tuple[Image, ...]:
    """Add the images in an archive to the store.

    `name`, if given, overrides the name in the archive. `persistent` marks the images as impossible to fetch again, which
    protects them from pruning. Raises StackdError with image.archive.bad or image.archive.nameless, and the errors of
    `resolve_image` and `ImageStore.add`.
    """
    with store.scratch(str(stored_name(name)) if name else "the archive") as scratch, opened(file, scratch) as archive:
        offers = tuple(archive.offers(platform, name))
        return tuple(
            store.add(replace(offer, image=msgspec.structs.replace(offer.image, is_loaded=lasting)), tell) for offer in offers
        )


@contextmanager
def opened(file: BinaryIO, scratch: Path) -> Iterator[Archive]:
    """Open an image archive as a context manager.

    A compressed or piped archive is first copied to the directory `scratch`, to allow random access. Raises
    StackdError("image.archive.bad"), also for read errors within the block.
    """
    with ExitStack() as open_files:
        try:
            room = Room(str(scratch))
            if not (file.seekable() and _begins(file) != _GZIP):
                plain = open_files.enter_context(tempfile.TemporaryFile(dir=scratch))
                _write_plain(file, plain, room)
                file = plain
            yield Archive(open_files.enter_context(tarfile.open(fileobj=file, mode="r:")), room)
        except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile) as error:
            raise _no_archive(str(error)) from error


def _write_plain(file: BinaryIO, plain: BinaryIO, room: Room) -> None:
    packed: BinaryIO = gzip.GzipFile(fileobj=file) if _begins(file) == _GZIP else file  # type: ignore[assignment]
    while piece := packed.read(_CHUNK):
        room.take(len(piece))
        plain.write(piece)
    plain.seek(0)


def _begins(file: BinaryIO) -> bytes:
    """Return the first two bytes of a file without consuming them."""
    return file.peek(2)[:2]  # type: ignore[attr-defined, no-any-return]  # buffered readers have peek()


class Archive:
    """An open image archive."""

    def __init__(self, tar: tarfile.TarFile, room: Room) -> None:
        self._tar = tar
        self._room = room
        self._members = self._listed()

    def offers(self, platform: Platform, name: str = "") -> Iterator[Offer]:
        """Yield the images in the archive. See `load`."""
        if "index.json" in self._members:
            top = parsed(self._read("index.json"), Manifest, "the archive's index")
            for one in top.manifests:
                yield self._laid_out(one, platform, stored_name(name or _name_of(one)))
        elif "manifest.json" in self._members:
            for saved in parsed(self._read("manifest.json"), tuple[_Saved, ...], "the archive's manifest.json"):
                for said in (name,) if name else saved.repo_tags or (_nameless(),):
                    yield self._saved(saved, platform, stored_name(said))
        else:
            raise _no_archive("index.json and manifest.json are both missing")

    def names(self, name: str = "") -> Iterator[tuple[str, tuple[str, ...]]]:
        """Yield each image's name with its image IDs for all platforms. `name` overrides the name in the archive."""
        if "index.json" in self._members:
            for one in parsed(self._read("index.json"), Manifest, "the archive's index").manifests:
                yield stored_name(name or _name_of(one)), tuple(self._ids(one))
        elif "manifest.json" in self._members:
            for saved in parsed(self._read("manifest.json"), tuple[_Saved, ...], "the archive's manifest.json"):
                id = hashlib.sha256(self._read(saved.config)).hexdigest()
                for said in (name,) if name else saved.repo_tags or (_nameless(),):
                    yield stored_name(said), (id,)
        else:
            raise _no_archive("index.json and manifest.json are both missing")

    def _ids(self, top: Descriptor) -> Iterator[str]:
        manifest = parsed(self._read(_blob(top)), Manifest, "the image manifest")
        forms = [one for one in manifest.manifests if _blob(one) in self._members]  # `docker save` omits the rest
        for one in (manifest, *(parsed(self._read(_blob(form)), Manifest, "the image manifest") for form in forms)):
            if one.config is not None:
                yield one.config.digest.removeprefix("sha256:")

    def _laid_out(self, top: Descriptor, platform: Platform, name: str) -> Offer:
        def read(wanted: Descriptor) -> bytes:
            return self._read(_blob(wanted))

        def copy(wanted: Descriptor, file: BinaryIO) -> None:
            with self._open(_blob(wanted)) as blob:
                copy_checked(iter(lambda: blob.read(_CHUNK), b""), file, wanted, name, self._room)

        offer = offer_of(name, top, platform, read, copy)
        return Offer(msgspec.structs.replace(offer.image, is_loaded=True), offer.fetch)

    def _saved(self, saved: _Saved, platform: Platform, name: str) -> Offer:
        """Return an image from a legacy `docker save` archive. Its layer files have no digests, so their diff IDs are verified
        during unpacking.
        """
        said = self._read(saved.config)
        image = image_of(name, said, platform, is_loaded=True)
        if len(saved.layers) != len(image.layers):
            raise _no_archive(f"{name} has {len(saved.layers)} layers, but its config lists {len(image.layers)}")

        def fetch(number: int, file: BinaryIO) -> None:
            with self._open(saved.layers[number]) as layer:
                while piece := layer.read(_CHUNK):
                    self._room.take(len(piece))
                    file.write(piece)

        return Offer(image, fetch)

    def _listed(self) -> dict[str, tarfile.TarInfo]:
        found = {}
        for member in self._tar:
            found[os.path.normpath(member.name)] = member
            if len(found) > _ENTRIES_LIMIT:
                raise _no_archive("too many files")
        return found

    def _read(self, name: str) -> bytes:
        with self._open(name) as file:
            data = file.read(TEXT_BYTES + 1)
        if len(data) > TEXT_BYTES:
            raise _no_archive(f"{name} is too large")
        return data

    def _open(self, name: str) -> BinaryIO:
        member = self._members.get(os.path.normpath(name))
        try:
            file = self._tar.extractfile(member) if member is not None else None
        except (KeyError, RecursionError):
            file = None  # dangling or circular link
        if file is None:
            raise _no_archive(f"{name} is missing")
        return file  # type: ignore[return-value]  # a readable binary file


def _blob(wanted: Descriptor) -> str:
    return f"blobs/{wanted.digest.replace(':', '/')}"


def _name_of(top: Descriptor) -> str:
    said = top.annotations or {}
    name = said.get(_NAME) or said.get(_REFERENCE, "")
    return name if ":" in name or "/" in name else _nameless()


def _nameless() -> str:
    hint = "specify a name with `stackd image load FILE --name NAME:TAG`"
    raise StackdError("image.archive.nameless", "the archive does not contain an image name", hint=hint)


def _no_archive(why: str) -> StackdError:
    hint = "create an archive with `docker save NAME -o FILE` or `skopeo copy ... oci-archive:FILE:NAME`"
    return StackdError("image.archive.bad", f"invalid image archive: {why}", hint=hint)
