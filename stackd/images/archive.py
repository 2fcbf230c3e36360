"""Reading images from tar archives: the legacy and current `docker save` formats, and OCI layouts."""

from __future__ import annotations

import gzip
import hashlib
import os
import tarfile
import tempfile
import zlib
from collections.abc import Container, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

import msgspec

from stackd.base.errors import StackdError
from stackd.images.disk_space import DiskSpaceGuard
from stackd.images.manifests import MAX_MANIFEST_BYTES, copy_verified, image_from_config, resolve_image
from stackd.images.model import Descriptor, Image, ImageConfig, Manifest, Platform, parse_json
from stackd.images.reference import normalize_image_name
from stackd.images.store import ImageSource, ImageStore, ProgressCallback

_ENTRIES_LIMIT = 100_000
"""Maximum number of files in an image archive. A normal archive has only a few per layer."""

GZIP_MAGIC = b"\x1f\x8b"
_CHUNK = 1 << 20

NAME_ANNOTATION = "io.containerd.image.name"
_REFERENCE = "org.opencontainers.image.ref.name"
"""Annotations that name an image. containerd's holds a full name; OCI's holds a full name or only a tag, depending on the
tool.
"""


class SavedImage(msgspec.Struct, frozen=True, rename="pascal"):
    """An entry in the manifest.json of a `docker save` archive."""

    config: str
    layers: tuple[str, ...] = ()
    repo_tags: tuple[str, ...] | None = None


def load(
    store: ImageStore,
    file: BinaryIO,
    platform: Platform,
    name: str,
    on_progress: ProgressCallback,
    *,
    from_cluster: bool = False,
) -> tuple[Image, ...]:
    """Add the images in a `docker save` or OCI tar archive to this node's image store, and return them.

    `name`, if given, overrides the name in the archive. Unless they are `from_cluster`, the images can't be fetched again,
    which protects them from pruning. Raises StackdError with image.archive.bad or image.archive.nameless, and the errors of
    `resolve_image` and `ImageStore.add`.
    """
    with (
        store.scratch(str(normalize_image_name(name)) if name else "the archive") as scratch,
        open_archive(file, scratch) as archive,
    ):
        offers = tuple(archive.images(platform, name))
        origin = {"is_loaded": not from_cluster, "from_cluster": from_cluster}
        return tuple(
            store.add(replace(offer, image=msgspec.structs.replace(offer.image, **origin)), on_progress) for offer in offers
        )


@contextmanager
def open_archive(file: BinaryIO, scratch: Path) -> Iterator[ImageArchive]:
    """Open an image archive as a context manager.

    A compressed or piped archive is first copied to the directory `scratch`, to allow random access. Raises
    StackdError("image.archive.bad"), also for read errors within the block.
    """
    with ExitStack() as open_files:
        try:
            space_guard = DiskSpaceGuard(str(scratch))
            if not (file.seekable() and _peek_magic(file) != GZIP_MAGIC):
                plain = open_files.enter_context(tempfile.TemporaryFile(dir=scratch))
                _copy_uncompressed(file, plain, space_guard)
                file = plain
            try:
                archive = ImageArchive(open_files.enter_context(tarfile.open(fileobj=file, mode="r:")), space_guard)
            except (ValueError, OverflowError) as error:  # for numbers in PAX headers
                raise _invalid_archive(str(error)) from error
            yield archive
        except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile) as error:
            raise _invalid_archive(str(error)) from error


def _copy_uncompressed(file: BinaryIO, plain: BinaryIO, space_guard: DiskSpaceGuard) -> None:
    packed: BinaryIO = gzip.GzipFile(fileobj=file) if _peek_magic(file) == GZIP_MAGIC else file  # type: ignore[assignment]
    while chunk := packed.read(_CHUNK):
        space_guard.reserve(len(chunk))
        plain.write(chunk)
    plain.seek(0)


def _peek_magic(file: BinaryIO) -> bytes:
    """Return the first two bytes of a file without consuming them."""
    return file.peek(2)[:2]  # type: ignore[attr-defined, no-any-return]  # buffered readers have peek()


class ImageArchive:
    """Reader for the container images in an open tar archive, in `docker save` or OCI layout format."""

    def __init__(self, tar: tarfile.TarFile, space_guard: DiskSpaceGuard) -> None:
        self._tar = tar
        self._space_guard = space_guard
        self._members = self._list_members()

    def images(self, platform: Platform, name: str = "") -> Iterator[ImageSource]:
        """Yield the images in the archive, ready to be added to the image store."""
        if self.has_oci_index:
            for one in self._indexed_images():
                yield self._read_oci_image(one, platform, normalize_image_name(name or _annotated_name(one)))
        elif "manifest.json" in self._members:
            for saved in self.saved_images():
                for value in (name,) if name else saved.repo_tags or (_raise_unnamed(),):
                    yield self._read_docker_image(saved, platform, normalize_image_name(value))
        else:
            raise _invalid_archive("index.json and manifest.json are both missing")

    def names(self, name: str = "") -> Iterator[tuple[str, tuple[str, ...]]]:
        """Yield each image's name with its image IDs for all platforms. `name` overrides the name in the archive."""
        if self.has_oci_index:
            for one in self._indexed_images():
                yield normalize_image_name(name or _annotated_name(one)), tuple(self._ids(one))
        elif "manifest.json" in self._members:
            for saved in self.saved_images():
                id = hashlib.sha256(self.read(saved.config)).hexdigest()
                for value in (name,) if name else saved.repo_tags or (_raise_unnamed(),):
                    yield normalize_image_name(value), (id,)
        else:
            raise _invalid_archive("index.json and manifest.json are both missing")

    def own_names(self) -> Iterator[str]:
        """Yield every image name that the archive declares, without normalizing it. Both index.json and manifest.json are read,
        because `docker load` tags images with the names from both.
        """
        if self.has_oci_index:
            for one in parse_json(self.read("index.json"), Manifest, "the archive's index").manifests:
                yield from filter(None, map((one.annotations or {}).get, (NAME_ANNOTATION, _REFERENCE)))
        if "manifest.json" in self._members:
            for saved in self.saved_images():
                yield from saved.repo_tags or ()

    def configs(self) -> Iterator[bytes]:
        """Yield the config of each image that an executor may load, from both listings. Attestations are left out."""
        paths = []
        if self.has_docker_manifest:
            paths += [saved.config for saved in self.saved_images()]
        if self.has_oci_index:
            paths += [f"blobs/sha256/{image_id}" for top in self._indexed_images() for image_id in self._ids(top)]
        yield from map(self.read, paths)

    def layer_offsets(self) -> Iterator[list[tuple[str, int]]]:
        """Yield the layers of each image in manifest.json, bottom first, each as its diff ID and the offset of its data."""
        if not self.has_docker_manifest:
            return
        for saved in self.saved_images():
            config = parse_json(self.read(saved.config), ImageConfig, "the image's config")
            yield list(zip(config.rootfs.diff_ids, map(self.offset_of, saved.layers), strict=False))

    def write_without(self, offsets: Container[int], target: BinaryIO) -> None:
        """Write the archive to `target` without the files whose data starts at one of `offsets`."""
        with tarfile.open(fileobj=target, mode="w", copybufsize=_CHUNK) as copy:  # type: ignore[call-overload]
            for member in self._tar:
                if not (member.isreg() and member.offset_data in offsets):
                    copy.addfile(member, self._tar.extractfile(member) if member.isreg() else None)

    def offset_of(self, name: str) -> int:
        """Return where a file's data starts. `docker save` writes a repeated layer as a link, which is followed."""
        member = self._members.get(os.path.normpath(name))
        if member is not None and member.issym():
            member = self._members.get(os.path.normpath(os.path.join(os.path.dirname(name), member.linkname)))
        if member is None:
            raise _invalid_archive(f"{name} is missing")
        return member.offset_data

    @property
    def has_docker_manifest(self) -> bool:
        """Return True if the archive has the manifest.json that `docker save` writes."""
        return "manifest.json" in self._members

    @property
    def has_oci_index(self) -> bool:
        return "index.json" in self._members

    def saved_images(self) -> tuple[SavedImage, ...]:
        return parse_json(self.read("manifest.json"), tuple[SavedImage, ...], "the archive's manifest.json")

    def read_config(self, image_id: str) -> bytes:
        """Return the config of an image in an OCI layout."""
        return self.read(f"blobs/sha256/{image_id}")

    def _indexed_images(self) -> list[Descriptor]:
        return parse_json(self.read("index.json"), Manifest, "the archive's index").images

    def _ids(self, top: Descriptor) -> Iterator[str]:
        manifest = parse_json(self.read(_blob_path(top)), Manifest, "the image manifest")
        variants = [entry for entry in manifest.images if _blob_path(entry) in self._members]  # `docker save` omits the rest
        for one in (
            manifest,
            *(parse_json(self.read(_blob_path(variant)), Manifest, "the image manifest") for variant in variants),
        ):
            if one.config is not None:
                yield one.config.digest.removeprefix("sha256:")

    def _read_oci_image(self, top: Descriptor, platform: Platform, name: str) -> ImageSource:
        def read(descriptor: Descriptor) -> bytes:
            return self.read(_blob_path(descriptor))

        def copy(descriptor: Descriptor, file: BinaryIO) -> None:
            with self.open(_blob_path(descriptor)) as blob:
                copy_verified(iter(lambda: blob.read(_CHUNK), b""), file, descriptor, name, self._space_guard)

        offer = resolve_image(name, top, platform, read, copy)
        return ImageSource(msgspec.structs.replace(offer.image, is_loaded=True), offer.fetch)

    def _read_docker_image(self, saved: SavedImage, platform: Platform, name: str) -> ImageSource:
        """Return an image from a legacy `docker save` archive. Its layer files have no digests, so their diff IDs are verified
        during unpacking.
        """
        value = self.read(saved.config)
        image = image_from_config(name, value, platform, is_loaded=True)
        if len(saved.layers) != len(image.layers):
            raise _invalid_archive(f"{name} has {len(saved.layers)} layers, but its config lists {len(image.layers)}")

        def fetch(number: int, file: BinaryIO) -> None:
            with self.open(saved.layers[number]) as layer:
                while chunk := layer.read(_CHUNK):
                    self._space_guard.reserve(len(chunk))
                    file.write(chunk)

        return ImageSource(image, fetch)

    def _list_members(self) -> dict[str, tarfile.TarInfo]:
        found = {}
        for member in self._tar:
            found[os.path.normpath(member.name)] = member
            if len(found) > _ENTRIES_LIMIT:
                raise _invalid_archive("too many files")
        return found

    def read(self, name: str) -> bytes:
        with self.open(name) as file:
            data = file.read(MAX_MANIFEST_BYTES + 1)
        if len(data) > MAX_MANIFEST_BYTES:
            raise _invalid_archive(f"{name} is too large")
        return data

    def open(self, name: str) -> BinaryIO:
        member = self._members.get(os.path.normpath(name))
        try:
            file = self._tar.extractfile(member) if member is not None else None
        except KeyError, RecursionError:
            file = None  # dangling or circular link
        if file is None:
            raise _invalid_archive(f"{name} is missing")
        return file  # type: ignore[return-value]  # a readable binary file


def _blob_path(descriptor: Descriptor) -> str:
    return f"blobs/{descriptor.digest.replace(':', '/')}"


def _annotated_name(top: Descriptor) -> str:
    value = top.annotations or {}
    name = value.get(NAME_ANNOTATION) or value.get(_REFERENCE, "")
    return name if ":" in name or "/" in name else _raise_unnamed()


def _raise_unnamed() -> str:
    hint = "specify a name with `stackd image load FILE --name NAME:TAG`"
    raise StackdError("image.archive.nameless", "the archive does not contain an image name", hint=hint)


def _invalid_archive(reason: str) -> StackdError:
    hint = "create an archive with `docker save NAME -o FILE` or `skopeo copy ... oci-archive:FILE:NAME`"
    return StackdError("image.archive.bad", f"invalid image archive: {reason}", hint=hint)
