"""The images of a node on its disk. A layer is there as a whole or not at all, also after a power cut.

layers/DIGEST/tree     the files of a layer, once for all images that have it; `bytes` beside it is how large they are
names/DIGEST_OF_NAME   an image (`model.Image`); when it was last used is the file's time
new/                   what is being fetched and unpacked; a layer leaves it by one rename

A task that uses an image has a claim on it: a file in the task's directory, so it goes when the task does. Whoever removes
something, claims or names it holds the lock, which is never held for long.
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
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import msgspec

from stackd.base.errors import NotFound, Refused, Retry, StackdError
from stackd.base.records import Record, decoder, encode
from stackd.images.model import Image
from stackd.images.reference import matches, stored_name
from stackd.images.room import FULL

CLAIM = "image"
"""The name of a claim in a task's directory."""

ENDED = "exit"
"""What lies beside it once the task has ended."""

_NEEDS = "needs"
_FULL = "image.no_room"
_OWN = f"{os.getpid()}-"
_PROGRAM = str(Path(__file__).with_name("__main__.py"))

Tell = Callable[[str], None]
"""Is told how far something is, in a few words."""


@dataclass(frozen=True, slots=True)
class Offer:
    """An image that is to be had. `fetch` writes the layer of this number to a file, packed as it comes, and may be called by
    `at_once` threads at once; it raises StackdError and OSError."""

    image: Image
    fetch: Callable[[int, BinaryIO], None]
    at_once: int = 1


class Claim(Record):
    """What a task of this name needs."""

    image: Image
    task: str


@dataclass(frozen=True, slots=True)
class Kept:
    """An image with what the store knows about it. `ended` are tasks that have used it and are still there: a rollback may
    want it again."""

    image: Image
    size_bytes: int
    used_by: tuple[str, ...]
    ended: tuple[str, ...]
    used_at: float


_decode_image = decoder(Image).decode
_decode_claim = decoder(Claim).decode


class ImageStore:
    """The store in `place`, which is made if missing. `tasks` is the directory that holds those of tasks. `has_users`: its
    files may belong to others than ourselves, which takes root."""

    def __init__(self, place: Path, tasks: Path, *, has_users: bool = True) -> None:
        self._place = place
        self._has_users = has_users
        self._layers, self._names, self._new = place / "layers", place / "names", place / "new"
        self._tasks = tasks
        for folder in (place, self._layers, self._names, self._new):
            folder.mkdir(mode=0o700, exist_ok=True)

    def sweep(self) -> None:
        """Take away what an earlier daemon left half done. What this one is doing goes on."""
        for left in self._new.iterdir():
            if not left.name.startswith(_OWN):
                shutil.rmtree(left)

    # Looking

    def find(self, name: str) -> Image | None:
        """The image that a service means by this name: that of the name, or one with the digest in it."""
        try:
            return _read(self._file(stored_name(name)))
        except FileNotFoundError:
            return next((image for image in self._images() if matches(name, image)), None)

    def kept(self) -> tuple[Kept, ...]:
        """All there are, by name."""
        claims = sorted((claim.image.id, claim.task, (place / ENDED).exists()) for place, claim in self._claims())
        return tuple(
            Kept(
                image,
                sum(self._size(layer) for layer in set(image.layers)),
                tuple(task for id, task, has_ended in claims if id == image.id and not has_ended),
                tuple(task for id, task, has_ended in claims if id == image.id and has_ended),
                self._file(image.name).stat().st_mtime,
            )
            for image in sorted(self._images(), key=lambda image: image.name)
        )

    def trees(self, image: Image) -> tuple[str, ...]:
        """The folders to lay over one another, the uppermost first. One that is there twice counts where it is higher."""
        return tuple(str(self._layers / layer / "tree") for layer in dict.fromkeys(reversed(image.layers)))

    # Adding

    def add(self, offer: Offer, tell: Tell) -> Image:
        """Keep an image. Raises StackdError with image.layer.damaged or image.layer.refused, with Retry.LATER
        image.no_room; what the offer's `fetch` raises."""
        image = offer.image
        try:
            with self.scratch(image.name) as place:
                with self._locked():
                    (place / _NEEDS).write_text("\n".join(image.layers))
                self._add_layers(offer, place, tell)
                with self._locked():
                    _write_durably(self._file(image.name), encode(image))
        except StackdError as error:
            if error.code == _FULL:
                self.collect()  # layers that came before the disk was full; after another error the next attempt finds them
            raise
        return image

    @contextmanager
    def scratch(self, name: str) -> Iterator[Path]:
        """A folder for the time of the block, in which something is done for an image. Raises
        StackdError("image.no_room", retry=Retry.LATER) if the disk gets full meanwhile."""
        place = Path(tempfile.mkdtemp(prefix=_OWN, dir=self._new))
        try:
            yield place
        except OSError as error:
            if error.errno in FULL:
                raise _no_room(name) from error
            raise
        finally:
            shutil.rmtree(place)

    def _add_layers(self, offer: Offer, place: Path, tell: Tell) -> None:
        """Those that aren't there yet. The first error ends it, once what is under way has ended too."""
        layers = offer.image.layers
        missing = [layers.index(layer) for layer in dict.fromkeys(layers) if not (self._layers / layer).exists()]

        def add(number: int) -> None:
            tell(f"{offer.image.name}: layer {number + 1} of {len(layers)}")
            self._add_layer(offer, number, place)

        with ThreadPoolExecutor(offer.at_once) as pool:
            adding = [pool.submit(add, number) for number in missing]
            try:
                for one in as_completed(adding):
                    one.result()
            finally:
                pool.shutdown(wait=False, cancel_futures=True)

    def _add_layer(self, offer: Offer, number: int, place: Path) -> None:
        layer = offer.image.layers[number]
        fresh = place / layer
        (fresh / "tree").mkdir(parents=True)
        (fresh / "tree").chmod(0o755)  # the root of a task that may run as anybody
        with tempfile.TemporaryFile(dir=place) as packed:
            offer.fetch(number, packed)
            packed.seek(0)
            size = _unpack(packed, fresh / "tree", layer, offer.image.name, has_users=self._has_users)
        _write_durably(fresh / "bytes", str(size).encode())
        with self._locked():
            if not (self._layers / layer).exists():  # else somebody was faster
                fresh.rename(self._layers / layer)
                _sync(self._layers)

    def claim(self, image: Image, directory: Path, task: str) -> None:
        """Let a task use an image: nothing of it is removed as long as the task's directory is there. Raises
        NotFound("image.unknown") if it has just been."""
        with self._locked():
            if not all((self._layers / layer).exists() for layer in image.layers):
                raise _unknown(image.name)
            (directory / CLAIM).write_bytes(encode(Claim(image=image, task=task)))
            if (file := self._file(image.name)).exists():
                os.utime(file)

    def claimed(self, directory: Path) -> Image | None:
        """The image that a task uses."""
        claim = _claim_in(directory / CLAIM)
        return claim.image if claim else None

    # Removing

    def remove(self, name: str) -> Image:
        """Forget an image, given by its name or the beginning of its id. Raises NotFound("image.unknown") and
        Refused("image.in_use")."""
        with self._locked():
            kept = self.kept()
            named = [one for one in kept if one.image.name == stored_name(name)]
            found = named or [one for one in kept if len(name) >= 4 and one.image.id.startswith(name)]
            if not found:
                raise _unknown(name)
            if found[0].used_by:
                text = f"{found[0].image.name} is used by {', '.join(found[0].used_by)}"
                raise Refused("image.in_use", text, hint="it can go once no task runs with it")
            self._file(found[0].image.name).unlink()
        self.collect()
        return found[0].image

    def prune(self, *, loaded: bool = False, unused_seconds: float = 0.0) -> tuple[tuple[Image, ...], int]:
        """Forget the images that no task has used for so long, and those that were loaded from files only if asked to: nobody
        could pull them again. They, and how many bytes that has freed."""
        with self._locked():
            until = time.time() - unused_seconds
            gone = [
                one.image
                for one in self.kept()
                if not (one.used_by or one.ended) and one.used_at <= until and (loaded or not one.image.is_loaded)
            ]
            for image in gone:
                self._file(image.name).unlink()
        return tuple(gone), self.collect()

    def collect(self) -> int:
        """Remove the layers that nothing needs; how many bytes they had."""
        freed = 0
        with self.scratch("what is removed") as doomed, self._locked():
            needed = {layer for image in self._images() for layer in image.layers}
            needed |= {layer for _, claim in self._claims() for layer in claim.image.layers}
            needed |= {layer for file in self._new.glob(f"*/{_NEEDS}") for layer in file.read_text().split()}
            for layer in self._layers.iterdir():
                if layer.name not in needed:
                    freed += self._size(layer.name)
                    layer.rename(doomed / layer.name)
        return freed

    # On the disk

    def _images(self) -> Iterator[Image]:
        for file in self._names.iterdir():
            if not file.name.endswith(_FRESH):
                yield _read(file)

    def _claims(self) -> Iterator[tuple[Path, Claim]]:
        """Each with the directory of its task."""
        for file in self._tasks.glob(f"*/{CLAIM}"):
            if (claim := _claim_in(file)) is not None:
                yield file.parent, claim

    def _size(self, layer: str) -> int:
        return int((self._layers / layer / "bytes").read_text())

    def _file(self, name: str) -> Path:
        return self._names / hashlib.sha256(name.encode()).hexdigest()

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with open(self._place / "lock", "ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield


def _unpack(packed: BinaryIO, tree: Path, layer: str, name: str, *, has_users: bool) -> int:
    """Unpack a layer by a program that sees nothing but the new folder; how large it is."""
    command = [sys.executable, "-I", "-S", "-X", "utf8", _PROGRAM, str(tree), layer, "yes" if has_users else "no"]
    ended = subprocess.run(command, stdin=packed, capture_output=True, text=True, check=False)
    said, _, text = ended.stdout.strip().partition(" ")
    match said:
        case "done":
            return int(text)
        case "no-room":
            raise _no_room(name)
        case "damaged":
            raise StackdError("image.layer.damaged", f"a layer of {name} is damaged: {text}", hint="get the image anew")
        case "refused":
            raise StackdError("image.layer.refused", f"a layer of {name} can't be used: {text}")
    reason = ended.stderr.strip().rpartition("\n")[2] or f"exit code {ended.returncode}"
    raise StackdError("image.layer.refused", f"a layer of {name} can't be unpacked: {reason}")


def _no_room(name: str) -> StackdError:
    hint = "`stackd image prune` removes what no task uses"
    return StackdError(_FULL, f"the disk has no room for {name}", hint=hint, retry=Retry.LATER)


def _unknown(name: str) -> NotFound:
    return NotFound("image.unknown", f'this node has no image "{name}"', hint="`stackd image ls` lists them")


_FRESH = ".new"
"""Ends the name of a file that isn't complete."""


def _claim_in(file: Path) -> Claim | None:
    """None also for what was being written when the power went: its task isn't there any more."""
    try:
        claim: Claim = _decode_claim(file.read_bytes())
    except (FileNotFoundError, NotADirectoryError, msgspec.DecodeError):
        return None
    return claim


def _read(file: Path) -> Image:
    image: Image = _decode_image(file.read_bytes())
    return image


def _write_durably(path: Path, data: bytes) -> None:
    fresh = path.with_name(path.name + _FRESH)
    with open(fresh, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    os.replace(fresh, path)
    _sync(path.parent)


def _sync(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
