"""Prepares the edit that gives services a new image. It is refused if it would change anything else."""

from __future__ import annotations

import os
import posixpath
import stat
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct, structs

from stackd.base.errors import SpecErrors, StackdError
from stackd.cli.image_edit.spans import Replacement, find_replacement, replaced
from stackd.cli.image_edit.stacks import LocalStack, load_stacks
from stackd.images.reference import parse_reference, split_version
from stackd.spec.decoding import decoded
from stackd.spec.document import Located
from stackd.spec.dotenv import VARIABLES_FILE
from stackd.spec.nodes import Node, nearest, plain
from stackd.util.files import write_atomic


@dataclass(frozen=True, slots=True)
class ImageRequest:
    """The image for the services under `paths` that use its repository. `services` and `environment` narrow the choice."""

    paths: tuple[str, ...]
    image: str
    services: tuple[str, ...] = ()
    environment: str = ""


class ImageChange(Struct, frozen=True):
    """The change of one service's image in one environment, and the file that is edited for it."""

    service: str
    environment: str
    before: str
    after: str
    file: str


class ImageEdit(NamedTuple):
    """A verified edit. `files` are the resolved paths at which the selected images are written, and `contents` has the new
    content of those that change.
    """

    changes: tuple[ImageChange, ...]
    files: frozenset[Path]
    contents: Mapping[Path, bytes]


def prepare_edit(request: ImageRequest) -> ImageEdit:
    """Return the edit for `request`, without writing it. Raises StackdError."""
    stacks = load_stacks(request.paths, request.environment)
    wanted = [_new_images(stack, request) for stack in stacks]
    _check_matches(request, stacks, wanted)
    changes, files = [], set()
    replacements: dict[Path, list[Replacement]] = defaultdict(list)
    for stack, images in zip(stacks, wanted, strict=True):
        for service, new in images.items():
            old, written = (
                stack.loaded.document.services[service].image,
                stack.loaded.sources.scalar(f"services.{service}.image"),
            )
            assert written is not None
            found = find_replacement(written, new, _variable_files(stack, written.source.file))
            files.add(path := Path(found.file).resolve())
            if old != new:
                replacements[path].append(found)
                changes.append(ImageChange(f"{stack.name}_{service}", stack.environment, old, new, found.file))
    contents = {path: replaced(path.read_bytes(), found) for path, found in replacements.items()}
    for stack, images in zip(stacks, wanted, strict=True):
        if key := next(_unintended_changes(stack, stack.with_contents(contents), images), ""):
            raise _side_effect(request, stack, key)
    return ImageEdit(tuple(changes), frozenset(files), contents)


def write_files(contents: Mapping[Path, bytes]) -> None:
    """Replace all files or none, keeping their permissions. Raises StackdError."""
    written: dict[Path, bytes] = {}
    for path, data in contents.items():
        try:
            before = path.read_bytes()
            _replace_file(path, data)
        except OSError as error:
            for other, original in written.items():
                _replace_file(other, original)
            raise StackdError("image.set.unwritable", f"cannot write {os.path.relpath(path)}: {error.strerror}") from error
        written[path] = before


def _replace_file(path: Path, data: bytes) -> None:
    before = path.stat()
    write_atomic(path, data, mode=0o600, temporary=path.with_name(f".{path.name}.{os.getpid()}"))
    if sys.platform != "win32" and os.geteuid() == 0:
        os.chown(path, before.st_uid, before.st_gid)
    path.chmod(stat.S_IMODE(before.st_mode))


def _new_images(stack: LocalStack, request: ImageRequest) -> dict[str, str]:
    """Return the new image of each selected service of a stack. The repository keeps the spelling that it has in the file."""
    repository, version = parse_reference(request.image)[:2], split_version(request.image)[1]
    return {
        name: split_version(service.image)[0] + version
        for name, service in stack.loaded.document.services.items()
        if request.environment in ("", stack.environment)
        if not request.services or {name, f"{stack.name}_{name}"} & set(request.services)
        if _repository_of(service.image) == repository
    }


def _repository_of(image: str) -> tuple[str, str] | None:
    """Return an image's registry and repository, or None if it is invalid, as it is while a variable has no value."""
    try:
        return parse_reference(image)[:2]
    except StackdError:
        return None


def _check_matches(request: ImageRequest, stacks: Sequence[LocalStack], wanted: Sequence[Mapping[str, str]]) -> None:
    """Raise StackdError if nothing is selected, if a named service isn't, or if an image that may be meant can't be read."""
    repository = split_version(request.image)[0]
    matched = {
        one for stack, names in zip(stacks, wanted, strict=True) for name in names for one in (name, f"{stack.name}_{name}")
    }
    for stack in (one for one in stacks if request.environment in ("", one.environment) and not request.services):
        for name, service in stack.loaded.document.services.items():
            written = stack.loaded.sources.scalar(f"services.{name}.image")
            if not _repository_of(service.image) and written is not None and written.written.startswith(f"{repository}:"):
                message = f"cannot set the image of {stack.name}_{name}: the files don't give {written.written} a valid value"
                hint = "set the variable in the stack's .env file; the shell's variables are not used"
                raise StackdError("image.set.expression", message, position=written.position(), hint=hint)
    unmatched = [name for name in request.services if name not in matched]
    if matched and not unmatched:
        return
    services = [one for stack in stacks for one in stack.loaded.document.services.items()]
    if not services and (errors := [one for stack in stacks for one in stack.errors]):
        raise SpecErrors(errors)
    near = nearest(repository, {split_version(one.image)[0] for _, one in services if one.image})
    if unmatched and near == repository:
        near = nearest(unmatched[0], {name for name, _ in services} - {unmatched[0]})
    which = f'no service named "{unmatched[0]}"' if unmatched else "no service"
    hint = f'did you mean "{near}"?' if near and near != repository else "run `stackd config -f FILE` to see a stack's images"
    raise StackdError(
        "image.set.unused", f"cannot set the image: {which} in {', '.join(request.paths)} uses {repository}", hint=hint
    )


def _variable_files(stack: LocalStack, file: str) -> dict[str, str]:
    """Return the `.env` files that apply to `file` of a stack, in order of precedence. An included file also has its own."""
    names = (f"{VARIABLES_FILE}.{stack.environment}", VARIABLES_FILE) if stack.environment else (VARIABLES_FILE,)
    paths = (*map(stack.loaded.around.shown, names), posixpath.join(posixpath.dirname(file), VARIABLES_FILE))
    return {path: decoded(Path(path).read_bytes(), path) for path in paths if os.path.isfile(path)}


def _unintended_changes(before: LocalStack, after: LocalStack, images: Mapping[str, str]) -> Iterator[str]:
    """Yield the keys at which `after` is not `before` with the new `images`."""
    document = before.loaded.document
    services = {name: structs.replace(one, image=images.get(name, one.image)) for name, one in document.services.items()}
    # A top-level `x-` key has no effect by itself, and often holds the anchor that was edited.
    expected = structs.replace(document, services=services, extras=after.loaded.document.extras)
    yield from _differences(expected, after.loaded.document, "")
    if before.spec is None:
        return
    if after.spec is None:
        raise SpecErrors(after.errors)
    # An edited file may also be read as an env file, a config or a secret.
    for old, new in zip(before.spec.services, after.spec.services, strict=True):
        if old.task.container.env != new.task.container.env:
            yield f"services.{old.name}.environment"
    yield from (key for key in ("configs", "secrets") if getattr(before.spec, key) != getattr(after.spec, key))


def _differences(first: object, second: object, key: str) -> Iterator[str]:
    first, second = _comparable(first), _comparable(second)
    if isinstance(first, dict) and isinstance(second, dict):
        for name in first | second:
            yield from _differences(first.get(name), second.get(name), f"{key}.{name}" if key else name)
    elif first != second:
        yield key


def _comparable(value: object) -> object:
    """Return one level of a document without its position, and as a dict if it has parts."""
    match value:
        case Located():
            return _comparable(value.value)
        case Node():
            return plain(value)
        case Struct():
            return structs.asdict(value)
        case list() | tuple():
            return dict(enumerate(value))
        case _:
            return value


def _side_effect(request: ImageRequest, stack: LocalStack, key: str) -> StackdError:
    hint = "give the image its own value, instead of an anchor, variable or file that this key shares"
    where = f" in {stack.environment}" if stack.environment else ""
    if request.environment not in ("", stack.environment):
        hint = f"write the current image in the overlay for {request.environment} first, or leave out --environment"
        where = where or f" outside {request.environment}"
    message = f"cannot set {request.image}: the edit would also change {key} of the stack {stack.name}{where}"
    return StackdError("image.set.shared", message, position=stack.loaded.sources.position(key), hint=hint)
