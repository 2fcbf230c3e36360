"""Prepares the edit that gives services a new image. Changes to anything but those services need the user's consent."""

from __future__ import annotations

import os
import posixpath
import re
import stat
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct

from stackd.base.errors import SpecErrors, StackdError
from stackd.cli.image_edit.effects import SideEffect, find_side_effects
from stackd.cli.image_edit.spans import Replacement, find_replacement, replaced
from stackd.cli.image_edit.stacks import LocalStack, load_stacks
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.images.reference import parse_reference, split_version
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.nodes import nearest
from stackd.spec.resolve.built_images import builds_in
from stackd.spec.yaml.decoding import decoded
from stackd.util.files import write_atomic

_VARIABLE_WITHOUT_DEFAULT = re.compile(r"\$\{?(\w+)\b(?!:?[-+])")
_UNREAD_FILE = ("spec.file.", "spec.yaml.", "spec.include.", "spec.extends.", "spec.limit.")
_MISSING_VARIABLE = ("spec.variable.unset", "spec.variable.required")


@dataclass(frozen=True, slots=True)
class ImageRequest:
    """The image for the services under `paths` that use its repository. `services` and `environment` narrow the choice."""

    paths: tuple[str, ...]
    image: str
    services: tuple[str, ...] = ()
    environment: str = ""
    allows_side_effects: bool = False

    def covers(self, stack: LocalStack, service: str) -> bool:
        """Return True unless `services` or `environment` excludes a service."""
        is_named = not self.services or service in self.services or f"{stack.name}_{service}" in self.services
        return is_named and self.environment in ("", stack.environment)


class ImageChange(Struct, frozen=True):
    """The change of one service's image in one environment, and the file that is edited for it."""

    service: str
    environment: str
    before: str
    after: str
    file: str


class UnreadImage(Struct, frozen=True):
    """An image that may be meant, but to which the files give no value. `service` is "" for an unreadable file."""

    stack: str
    service: str
    reason: str

    def __str__(self) -> str:
        subject = f"the image of {self.stack}_{self.service}" if self.service else f"a file of the stack {self.stack}"
        return f"cannot read {subject}: {self.reason}"


class ImageEdit(NamedTuple):
    """A verified edit. `files` are the resolved paths at which the selected images are written, and `contents` has the new
    content of those that change.
    """

    changes: tuple[ImageChange, ...]
    files: frozenset[Path]
    contents: Mapping[Path, bytes]
    side_effects: tuple[SideEffect, ...]
    unread: tuple[UnreadImage, ...]


def prepare_edit(request: ImageRequest) -> ImageEdit:
    """Return the edit for `request`, without writing it. Raises StackdError."""
    stacks = load_stacks(request.paths, request.environment)
    wanted = [_new_images(stack, request) for stack in stacks]
    unread = tuple(dict.fromkeys(one for stack in stacks for one in _unread_images(stack, request)))
    _check_matches(request, stacks, wanted, unread)
    files = set()
    replacements: dict[Path, list[Replacement]] = defaultdict(list)
    for stack, images in zip(stacks, wanted, strict=True):
        for service, new in images.items():
            _check_not_built(stack, service)
            found = _replacement(stack, service, new)
            files.add(path := Path(found.file).resolve())
            if stack.images[service] != new:
                replacements[path].append(found)
    contents = {path: replaced(path.read_bytes(), found) for path, found in replacements.items()}
    changes, effects = [], []
    for stack, images in zip(stacks, wanted, strict=True):
        after = stack.with_contents(contents)
        _check_images(request, stack, after, images)
        released = _image_changes(request, stack, after)
        changes += list(released.values())
        effects += find_side_effects(stack, after, released)
    if effects and not request.allows_side_effects:
        raise _side_effects_error(request, stacks, effects)
    return ImageEdit(tuple(changes), frozenset(files), contents, tuple(effects), unread)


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
        name: split_version(image)[0] + version
        for name, image in stack.images.items()
        if request.covers(stack, name) and _repository_of(image) == repository
    }


def _unread_images(stack: LocalStack, request: ImageRequest) -> Iterator[UnreadImage]:
    """Yield the images that the edit skips because they are invalid, lack a variable, or are in a file that can't be read."""
    errors, selected = stack.loaded.problems.errors(), _new_images(stack, request)
    missing = {one.subject for one in (*errors, *stack.loaded.problems.warnings()) if one.code in _MISSING_VARIABLE}
    for name, image in stack.images.items():
        written = stack.loaded.sources.scalar(f"services.{name}.image")
        if written is None or name in selected or not request.covers(stack, name):
            continue
        if unset := [one for one in _VARIABLE_WITHOUT_DEFAULT.findall(written.written) if one in missing]:
            yield UnreadImage(stack.name, name, f"{written.written} needs {' and '.join(unset)}, which no .env file sets")
        elif not _repository_of(image):
            yield UnreadImage(stack.name, name, f"the files don't give {written.written} a valid value")
    if request.environment in ("", stack.environment):
        causes = [one.message for one in errors if one.code.startswith(_UNREAD_FILE)]
        yield from (UnreadImage(stack.name, "", cause) for cause in causes)


def _repository_of(image: str) -> tuple[str, str] | None:
    """Return an image's registry and repository, or None if it is invalid, as it is while a variable has no value."""
    try:
        return parse_reference(image)[:2]
    except StackdError:
        return None


def _check_matches(
    request: ImageRequest, stacks: Sequence[LocalStack], wanted: Sequence[Mapping[str, str]], unread: Sequence[UnreadImage]
) -> None:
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
    message = f"cannot set the image: {which} in {', '.join(request.paths)} uses {repository}"
    raise StackdError("image.set.unused", "; ".join((message, *map(str, unread))), hint=hint)


def _check_not_built(stack: LocalStack, service: str) -> None:
    """Raise StackdError if a source builds the service, so that its tag has no effect."""
    if stack.loaded.around.source_builds and service in builds_in(stack.loaded.document):
        message = f"cannot set the image of {stack.name}_{service}: its source builds it from the commit"
        hint = "push the code instead, or set `build: false` for this stack in .stackd.yaml"
        raise StackdError(
            "image.set.built", message, position=stack.loaded.sources.position(f"services.{service}.build"), hint=hint
        )


def _replacement(stack: LocalStack, service: str, image: str) -> Replacement:
    written = stack.loaded.sources.scalar(f"services.{service}.image")
    assert written is not None
    return find_replacement(written, image, _variable_files(stack, written.source.file))


def _variable_files(stack: LocalStack, file: str) -> dict[str, str]:
    """Return the `.env` files that apply to `file` of a stack, in order of precedence. An included file also has its own."""
    names = (f"{VARIABLES_FILE}.{stack.environment}", VARIABLES_FILE) if stack.environment else (VARIABLES_FILE,)
    paths = (*map(stack.loaded.around.shown, names), posixpath.join(posixpath.dirname(file), VARIABLES_FILE))
    used = {encrypted.path for encrypted in stack.loaded.environment.encrypted.files()}
    found = {}
    for path in (name for plain in paths for name in (plain + ENCRYPTED_SUFFIX, plain)):
        if path in used or (path in paths and os.path.isfile(path)):
            found[path] = decoded(DirectoryFiles(Path(), confined=False).read(path), path)
    return found


def _check_images(request: ImageRequest, before: LocalStack, after: LocalStack, wanted: Mapping[str, str]) -> None:
    """Raise StackdError if a selected service doesn't get its image, or if another repository gets the image's digest."""
    digest, images = request.image.partition("@")[2], after.images
    for name, old in before.images.items():
        new = images.get(name, "")
        has_foreign_digest = digest and new != old and digest in new and _repository_of(new) != _repository_of(request.image)
        if has_foreign_digest or wanted.get(name, new) != new:
            message = f"cannot set {request.image}: the edit would give {before.name}_{name} the image {new}"
            position = before.loaded.sources.position(f"services.{name}.image")
            raise StackdError("image.set.shared", message, position=position, hint="give each image its own variable")


def _image_changes(request: ImageRequest, before: LocalStack, after: LocalStack) -> dict[str, ImageChange]:
    """Return the changes by service: those of the selected images, and of the images that share their version."""
    changes, images = {}, after.images
    for name, old in before.images.items():
        new = images.get(name, old)
        if new != old and request.covers(before, name):
            with suppress(StackdError):  # the variable isn't this image's version, so the change is a side effect
                file = _replacement(before, name, new).file
                changes[name] = ImageChange(f"{before.name}_{name}", before.environment, old, new, file)
    return changes


def _side_effects_error(request: ImageRequest, stacks: Sequence[LocalStack], effects: Sequence[SideEffect]) -> StackdError:
    first = next(one for one in stacks if (one.name, one.environment) == (effects[0].stack, effects[0].environment))
    hint = "add --allow-side-effects to accept that, or give the image its own value instead of a shared one"
    if any(request.environment not in ("", one.environment) for one in effects):
        hint = f"write the current image in the overlay for {request.environment} first, or leave out --environment"
    outside = f" outside {request.environment}" if request.environment else ""
    listed = ", ".join(f"{one}{'' if one.environment else outside}" for one in effects)
    message = f"cannot set {request.image}: the edit would also change {listed}"
    return StackdError("image.set.shared", message, position=first.loaded.sources.position(effects[0].key), hint=hint)
