"""A node's on-disk image store. Layers are added atomically, even across a power failure.

  layers/DIGEST/tree     files of a layer, shared between images; `bytes` next to it holds their size
  names/DIGEST_OF_NAME   an image record (`model.Image`); its mtime is the time of last use
  kept/ID                the record of an image that a release has recorded, which outlives its name
  new/                   downloads and unpacking in progress; a finished layer is moved out by one rename

A task claims its image with a file in the task directory, so the claim disappears with the task. A container that outlives
its task has the same file. Removing, claiming and naming an image all take the store's lock, which is held only briefly.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Container, Iterable, Iterator, Set
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import BinaryIO

import msgspec

from stackd.base.errors import NotFound, Refused, Retry, StackdError
from stackd.base.records import Record, decoder, encode
from stackd.images.disk_space import DISK_FULL_ERRNOS
from stackd.images.model import Image
from stackd.images.reference import matches, normalize_image_name
from stackd.util.files import sync_directory, write_atomic

CLAIM_FILE = "image"
"""Name of the file in a task directory that records the task's image."""

EXIT_FILE = "exit"
"""Name of the file that appears in a task's state directory once the task has exited."""

_PENDING_LAYERS_FILE = "needs"
_FULL = "image.no_room"
_PROGRAM = str(Path(__file__).with_name("__main__.py"))

ProgressCallback = Callable[[str], None]
"""Callback that receives short progress messages."""


@dataclass(frozen=True, slots=True)
class ImageSource:
    """An image's metadata together with a function that fetches its layers from a registry or an archive.

    `fetch` writes the layer with the given index to a file, without decompressing it. Up to `concurrency` threads may call it
    at once. It raises StackdError and OSError.
    """

    image: Image
    fetch: Callable[[int, BinaryIO], None]
    concurrency: int = 1


class ImageClaim(Record):
    """Record that the named task uses an image, which protects the image's layers from removal."""

    image: Image
    task: str


@dataclass(frozen=True, slots=True)
class StoredImage:
    """An image on this node with its size, time of last use and the tasks that use it. `exited_tasks` have exited but have not
    been removed, so a rollback may need the image again.
    """

    image: Image
    size_bytes: int
    used_by: tuple[str, ...]
    exited_tasks: tuple[str, ...]
    used_at: float


_decode_image = decoder(Image).decode
_decode_claim = decoder(ImageClaim).decode


class ImageStore:
    """A node's container images, unpacked under the directory `place`, which is created if missing.

    `tasks` holds one directory per task, in which a file records the image that the task uses. So does `kept` beside it,
    for each container that was set aside. `has_users` preserves the owners of the images' files, which requires root.
    """

    def __init__(self, place: Path, tasks: Path, *, has_users: bool = True) -> None:
        self._root = place
        self._has_users = has_users
        self._layers, self._names, self._new = place / "layers", place / "names", place / "new"
        self._kept = place / "kept"
        self._tasks = tasks
        for folder in (place, self._layers, self._names, self._new, self._kept):
            folder.mkdir(mode=0o700, exist_ok=True)

    def sweep(self) -> None:
        """Remove incomplete downloads left by an earlier daemon process. Those of this process are kept."""
        for leftover in self._new.iterdir():
            if not leftover.name.startswith(_scratch_prefix()):
                shutil.rmtree(leftover)

    # Queries

    def find(self, name: str) -> Image | None:
        """Return the image with the given name, digest or ID, or None."""
        try:
            return _read(self._file(normalize_image_name(name)))
        except FileNotFoundError:
            return next((image for image in self._images() if matches(name, image)), None)

    def list_images(self) -> tuple[StoredImage, ...]:
        """Return all stored images, sorted by name."""
        claims = sorted((claim.image.id, claim.task, self._has_ended(place)) for place, claim in self._claims())
        return tuple(
            StoredImage(
                image,
                self.size_of([image]),
                tuple(task for id, task, has_ended in claims if id == image.id and not has_ended),
                tuple(task for id, task, has_ended in claims if id == image.id and has_ended),
                self._file(image.name).stat().st_mtime,
            )
            for image in sorted(self._images(), key=lambda image: image.name)
        )

    def _has_ended(self, place: Path) -> bool:
        return place.parent != self._tasks or (place / EXIT_FILE).exists()

    def list_layers(self) -> set[str]:
        """Return the diff IDs of the stored layers, without `sha256:`."""
        return {layer.name for layer in self._layers.iterdir()}

    def size_of(self, images: Iterable[Image]) -> int:
        """Return the bytes that the images take together. A shared layer counts once."""
        return sum(map(self._size, {layer for image in images for layer in image.layers}))

    def layer_dirs(self, image: Image) -> tuple[str, ...]:
        """Return an image's overlayfs lower directories, top layer first. A repeated layer appears only at its highest
        position.
        """
        return tuple(str(self._layers / layer / "tree") for layer in dict.fromkeys(reversed(image.layers)))

    # Adding

    def add(self, source: ImageSource, on_progress: ProgressCallback) -> Image:
        """Fetch and unpack the layers of an image that this node doesn't have yet, and record the image under its name.

        Raises StackdError with image.layer.damaged, image.layer.refused or image.no_room (Retry.LATER), and the errors of
        `source.fetch`.
        """
        image = source.image
        try:
            with self.scratch(image.name) as place:
                with self._locked():
                    (place / _PENDING_LAYERS_FILE).write_text("\n".join(image.layers))
                self._add_layers(source, place, on_progress)
                with self._locked():
                    write_atomic(self._file(image.name), encode(image), durable=True)
        except StackdError as error:
            if error.code == _FULL:
                self.collect_garbage()  # free the layers fetched so far; after other errors, keep them for the next attempt
            raise
        return image

    @contextmanager
    def scratch(self, name: str) -> Iterator[Path]:
        """Provide a temporary directory for work on an image. Raises StackdError("image.no_room", retry=Retry.LATER) if the
        disk fills up within the block.
        """
        place = Path(tempfile.mkdtemp(prefix=_scratch_prefix(), dir=self._new))
        try:
            yield place
        except OSError as error:
            if error.errno in DISK_FULL_ERRNOS:
                raise _disk_full_error(name) from error
            raise
        finally:
            shutil.rmtree(place)

    def _add_layers(self, source: ImageSource, place: Path, on_progress: ProgressCallback) -> None:
        """Fetch and unpack, in parallel, the image layers that this node doesn't have yet. On the first error, wait for running
        downloads and raise it.
        """
        layers = source.image.layers
        missing = [layers.index(layer) for layer in dict.fromkeys(layers) if not (self._layers / layer).exists()]

        def add(number: int) -> None:
            on_progress(f"{source.image.name}: layer {number + 1} of {len(layers)}")
            self._add_layer(source, number, place)

        with ThreadPoolExecutor(source.concurrency) as pool:
            adding = [pool.submit(add, number) for number in missing]
            try:
                for one in as_completed(adding):
                    one.result()
            finally:
                pool.shutdown(wait=False, cancel_futures=True)

    def _add_layer(self, source: ImageSource, number: int, place: Path) -> None:
        layer = source.image.layers[number]
        staging = place / layer
        (staging / "tree").mkdir(parents=True)
        (staging / "tree").chmod(0o755)  # the task's root directory, which any user must be able to enter
        with tempfile.TemporaryFile(dir=place) as packed:
            source.fetch(number, packed)
            packed.seek(0)
            size = _unpack(packed, staging / "tree", layer, source.image.name, has_users=self._has_users)
        write_atomic(staging / "bytes", str(size).encode(), durable=True)
        with self._locked():
            if not (self._layers / layer).exists():  # a concurrent pull may have added it
                staging.rename(self._layers / layer)
                sync_directory(self._layers)

    def claim(self, image: Image, directory: Path, task: str) -> None:
        """Record in a task's `directory` that the task uses an image, which protects the image from removal while that
        directory exists. Raises NotFound("image.unknown") if the image was just removed.
        """
        with self._locked():
            if not all((self._layers / layer).exists() for layer in image.layers):
                raise _unknown(image.name)
            (directory / CLAIM_FILE).write_bytes(encode(ImageClaim(image=image, task=task)))
            if (file := self._file(image.name)).exists():
                os.utime(file)

    def claimed_image(self, directory: Path) -> Image | None:
        """Return the image that a task uses, as recorded in the task's state `directory`, or None."""
        claim = _read_claim(directory / CLAIM_FILE)
        return claim.image if claim else None

    def keep(self, image_id: str) -> Image | None:
        """Return the image with this ID, and keep it even if it loses its name. Return None if the store doesn't have it."""
        with self._locked():
            for image in self._kept_images():
                if image.id == image_id:
                    return image
            claimed = (claim.image for _, claim in self._claims())
            for image in chain(self._images(), claimed):
                if image.id == image_id:
                    write_atomic(self._kept / image.id, encode(image), durable=True)
                    return image
        return None

    def keep_only(self, image_ids: Set[str]) -> None:
        """Keep those of these images that the store has, and release the others that were kept."""
        with self._locked():
            kept = {image.id for image in self._kept_images()}
            for image_id in kept - image_ids:
                (self._kept / image_id).unlink()
        for image_id in image_ids - kept:
            self.keep(image_id)
        if kept - image_ids:
            self.collect_garbage()

    # Removing

    def remove(self, name: str) -> Image:
        """Remove an image by name or ID prefix. Raises NotFound("image.unknown") or Refused("image.in_use")."""
        with self._locked():
            stored = self.list_images()
            named = [one for one in stored if one.image.name == normalize_image_name(name)]
            found = named or [one for one in stored if len(name) >= 4 and one.image.id.startswith(name)]
            if not found:
                raise _unknown(name)
            if found[0].used_by:
                text = f"{found[0].image.name} is used by {', '.join(found[0].used_by)}"
                raise Refused("image.in_use", text, hint="stop the tasks that use the image first")
            self._file(found[0].image.name).unlink()
        self.collect_garbage()
        return found[0].image

    def prune(
        self, *, loaded: bool = False, unused_seconds: float = 0.0, among: Container[str] | None = None
    ) -> tuple[tuple[Image, ...], int]:
        """Remove images that no task has used for `unused_seconds`. Return the removed images and the bytes freed.

        Images loaded from files cannot be pulled again, so they are removed only if `loaded` is set. `among` limits the
        removal to these names.
        """
        with self._locked():
            until = time.time() - unused_seconds
            removed = [
                one.image
                for one in self.list_images()
                if not (one.used_by or one.exited_tasks)
                and one.used_at <= until
                and (loaded or not one.image.is_loaded)
                and (among is None or one.image.name in among)
            ]
            for image in removed:
                self._file(image.name).unlink()
        return tuple(removed), self.collect_garbage()

    def collect_garbage(self) -> int:
        """Delete the layers that no stored or kept image, task or running download needs, and return the bytes freed."""
        freed = 0
        with self.scratch("removing unused layers") as trash, self._locked():
            needed = {layer for image in chain(self._images(), self._kept_images()) for layer in image.layers}
            needed |= {layer for _, claim in self._claims() for layer in claim.image.layers}
            needed |= {layer for file in self._new.glob(f"*/{_PENDING_LAYERS_FILE}") for layer in file.read_text().split()}
            for layer in self._layers.iterdir():
                if layer.name not in needed:
                    freed += self._size(layer.name)
                    layer.rename(trash / layer.name)
        return freed

    # On-disk layout

    def _images(self) -> Iterator[Image]:
        return _read_all(self._names)

    def _kept_images(self) -> Iterator[Image]:
        return _read_all(self._kept)

    def _claims(self) -> Iterator[tuple[Path, ImageClaim]]:
        """Yield the directory of each task and kept container, and the record of which image it uses."""
        for parent in (self._tasks, self._tasks.with_name("kept")):  # in the order in which a claim can move
            for file in parent.glob(f"*/{CLAIM_FILE}"):
                if (claim := _read_claim(file)) is not None:
                    yield file.parent, claim

    def _size(self, layer: str) -> int:
        return int((self._layers / layer / "bytes").read_text())

    def _file(self, name: str) -> Path:
        return self._names / hashlib.sha256(name.encode()).hexdigest()

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with open(self._root / "lock", "ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield


def _unpack(packed: BinaryIO, tree: Path, layer: str, name: str, *, has_users: bool) -> int:
    """Unpack a layer in a chrooted subprocess and return its size in bytes."""
    command = [sys.executable, "-I", "-S", "-X", "utf8", _PROGRAM, str(tree), layer, "yes" if has_users else "no"]
    result = subprocess.run(command, stdin=packed, capture_output=True, text=True, check=False)
    status, _, text = result.stdout.strip().partition(" ")
    match status:
        case "done":
            return int(text)
        case "no-room":
            raise _disk_full_error(name)
        case "damaged":
            raise StackdError(
                "image.layer.damaged", f"a layer of {name} is damaged: {text}", hint="pull or load the image again"
            )
        case "refused":
            raise StackdError("image.layer.refused", f"a layer of {name} was rejected: {text}")
    reason = result.stderr.strip().rpartition("\n")[2] or f"exit code {result.returncode}"
    raise StackdError("image.layer.refused", f"a layer of {name} can't be unpacked: {reason}")


def _disk_full_error(name: str) -> StackdError:
    hint = "run `stackd image prune` to remove unused images"
    return StackdError(_FULL, f"not enough disk space for {name}", hint=hint, retry=Retry.LATER)


def _unknown(name: str) -> NotFound:
    return NotFound("image.unknown", f'this node has no image "{name}"', hint="run `stackd image ls` to list images")


_TEMPORARY_SUFFIX = ".new"
"""Suffix of the temporary files of `write_atomic`, which may be incomplete."""


def _scratch_prefix() -> str:
    return f"{os.getpid()}-"


def _read_claim(file: Path) -> ImageClaim | None:
    """Read the file that records a task's image. Return None if it is missing or was truncated by a power failure, after which
    the task is gone anyway.
    """
    try:
        claim: ImageClaim = _decode_claim(file.read_bytes())
    except FileNotFoundError, NotADirectoryError, msgspec.DecodeError:
        return None
    return claim


def _read_all(folder: Path) -> Iterator[Image]:
    for file in folder.iterdir():
        if not file.name.endswith(_TEMPORARY_SUFFIX):
            yield _read(file)


def _read(file: Path) -> Image:
    image: Image = _decode_image(file.read_bytes())
    return image
