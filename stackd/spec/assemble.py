"""Assembles one stack from several files: override files, `include` and `extends`.

Each file is read, interpolated and typed separately, then merged as a document (`merge.py`). Relative paths are resolved
against the file's own directory, except in override files, which use the first file's directory. Env files are merged into
`environment` here, because each is relative to the file that names it. Limits on reading and expansion keep a small file from
expanding to gigabytes.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

import msgspec

from stackd.base.errors import StackdError
from stackd.spec import dotenv, encrypted
from stackd.spec import environment as variables
from stackd.spec.decoding import decoded
from stackd.spec.document import EnvFileDocument, FileObjectDocument, Located, ReferenceDocument, ServiceDocument, StackDocument
from stackd.spec.interpolate import SET_AGAIN, interpolate, is_text
from stackd.spec.merge import merge_services, merge_stacks, with_defaults
from stackd.spec.nodes import Mapping as MappingNode
from stackd.spec.nodes import Node
from stackd.spec.problems import Problems
from stackd.spec.read.ports import MAX_PORTS
from stackd.spec.read.service import Base, WrittenService
from stackd.spec.read.stack import Include, WrittenStack, read_stack
from stackd.spec.rebase import rebased_service, rebased_stack
from stackd.spec.sourcemap import SourceMap
from stackd.spec.surroundings import FileText, Surroundings, layered
from stackd.spec.taken import taken_away, without

T = TypeVar("T")

MAX_FILES = 64
"""Maximum number of stack files in one stack."""

MAX_DEPTH = 16
"""Maximum nesting depth of `include` and of `extends`."""

MAX_EXTENDED_VALUES = 300_000
"""Maximum total number of values inherited through `extends`, the same as the limit for one file. Otherwise a large base that
many services extend could exhaust memory.
"""

MAX_ENV_BYTES = 64 * 1024 * 1024
"""Maximum total size of a stack's env files, counting each use separately."""

Parse = Callable[[bytes, str, Problems], Node]


@dataclass(frozen=True, slots=True)
class Assembled:
    """The merged stack document, with the paths of the files read for it, relative to the project directory."""

    document: StackDocument
    sources: SourceMap
    side_files: frozenset[str]


def assemble(texts: Sequence[FileText], parse: Parse, around: Surroundings, problems: Problems) -> Assembled:
    """Merge the files in `texts`, with later files overriding earlier ones. Raises SpecErrors only for invalid YAML."""
    assembler = _Assembler(parse, around, problems)
    document = assembler.stack(texts, _Place(around.environment))
    document = msgspec.structs.replace(document, secrets=assembler.env_secrets | document.secrets)
    return Assembled(document, assembler.sources, frozenset(assembler.read_paths))


@dataclass(frozen=True, slots=True)
class _Place:
    """The context of one stack file: its variables, its base directory relative to the first file, and its include chain."""

    environment: Mapping[str, str]
    folder: str = ""
    way: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _File:
    """A parsed stack file with its YAML tree, display path and context."""

    written: WrittenStack
    root: Node
    shown: str
    place: _Place


class _Assembler:
    """Assembles one stack, caching the files read and the services built."""

    def __init__(self, parse: Parse, around: Surroundings, problems: Problems) -> None:
        self.sources = SourceMap()
        self.read_paths: set[str] = set()
        self.env_secrets: dict[str, FileObjectDocument] = {}
        """Secrets created for encrypted env files."""
        self._parse = parse
        self._around = around
        self._files = around.files
        self._problems = problems
        self._contents: dict[str, bytes | None] = {}
        self._trees: dict[str, Node | None] = {}
        self._bases: dict[str, _File] = {}
        self._env_files: dict[tuple[tuple[str, ...], str], dict[str, str]] = {}
        self._services: dict[tuple[str, str, str], ServiceDocument | None] = {}
        self._included: set[str] = set()
        self._values_left = MAX_EXTENDED_VALUES
        self._ports_left = MAX_PORTS
        self._bytes_left = MAX_ENV_BYTES

    # Files

    def stack(self, texts: Sequence[FileText], place: _Place) -> StackDocument:
        """Load several stack files and merge them in order."""
        first, *others = [(self._parse(text.text, text.file, self._problems), text.file) for text in texts]
        stack = self._stack_of(*first, place)
        for root, shown in others:
            stack = merge_stacks(self._left(stack, root), self._stack_of(root, shown, place))
        return with_defaults(stack)

    def _stack_of(self, root: Node, shown: str, place: _Place) -> StackDocument:
        """Build the document for one file, including everything that it includes or extends."""
        interpolate(root, place.environment, self._problems)
        self.sources.add_root(root)
        file = _File(read_stack(root, self._problems), root, shown, place)
        written = file.written
        services = {name: self._service(file, name, 0) for name in written.services}
        own = StackDocument(
            name=written.name,
            version=written.version,
            services={name: service for name, service in services.items() if service is not None},
            networks=written.networks,
            volumes=written.volumes,
            secrets=written.secrets,
            configs=written.configs,
            extension=written.extension,
            extras=written.extras,
        )
        own = rebased_stack(own, place.folder)
        for said in written.includes:
            included = self._include(said, file)
            if included is not None:
                own = self._joined(own, included, said)
        return own

    def _tree(self, path: str, shown: str, said: Located[object]) -> Node | None:
        """Return the YAML tree of a referenced file, or None after an error. Each file is parsed once."""
        if path in self._trees:
            return self._trees[path]
        self._trees[path] = None
        if len(self._trees) > MAX_FILES:
            self._error("spec.limit.files", f"{said.path}: the stack uses more than {MAX_FILES} files", said)
            return None
        data = self._read(path, said)
        if data is not None:
            self._trees[path] = self._parse(data, shown, self._problems)
        return self._trees[path]

    def _read(self, path: str, said: Located[object]) -> bytes | None:
        """Return a file's content, or None after an error. A missing path is recorded too, since it may be created later."""
        if path not in self._contents:
            self.read_paths.add(path)
            self._contents[path] = None
            try:
                self._contents[path] = self._files.read(path)
            except StackdError as error:
                self._error(error.code, f"{said.path}: {error.message}", said, error.hint)
        return self._contents[path]

    # Includes

    def _include(self, said: Located[Include], file: _File) -> StackDocument | None:
        """Load an included stack. Return None if it was already included, or after an error."""
        paths = [posixpath.join(file.place.folder, path) for path in said.value.paths]
        first = posixpath.normpath(paths[0])
        if first in file.place.way:
            self._error("spec.include.cycle", f'{said.path}: "{first}" includes itself', said)
            return None
        if len(file.place.way) >= MAX_DEPTH:
            self._error("spec.limit.depth", f"{said.path}: includes are nested more than {MAX_DEPTH} levels deep", said)
            return None
        if first in self._included:
            return None
        self._included.add(first)
        folder = posixpath.dirname(first)
        if said.value.project_directory:
            folder = posixpath.normpath(posixpath.join(file.place.folder, said.value.project_directory))
        folder = "" if folder == "." else folder
        place = _Place(self._included_environment(said, file, folder), folder, (*file.place.way, first))
        stack: StackDocument | None = None
        for path in paths:
            shown = self._around.shown(path)
            root = self._tree(path, shown, said)
            if root is not None:
                upper = self._stack_of(root, shown, place)
                stack = upper if stack is None else merge_stacks(self._left(stack, root), upper)
        return None if stack is None else with_defaults(stack)

    def _included_environment(self, said: Located[Include], file: _File, folder: str) -> Mapping[str, str]:
        """Return the variables for an included file.

        The including file's variables take precedence over the include's `env_file`, or else the `.env` in its directory.
        """
        outer = file.place.environment
        paths = [posixpath.join(file.place.folder, path) for path in said.value.env_files]
        contents = {path: self._read(path, said) for path in paths}
        if not paths and folder != file.place.folder:
            path = posixpath.join(folder, dotenv.VARIABLES_FILE)
            contents[path] = self._optional(path)
        found: dict[str, str] = {}
        for path, data in contents.items():
            if data is not None and self._has_room(data, said):
                text = FileText(data, self._around.shown(path))
                found |= dotenv.parse(text, layered(outer, found), self._problems)
        return layered(outer, found)

    def _joined(self, own: StackDocument, included: StackDocument, said: Located[Include]) -> StackDocument:
        """Add an included stack to the including one. An include only adds; changing a definition takes an override file."""
        sections: dict[str, dict[str, object]] = {}
        for section in ("services", "networks", "volumes", "secrets", "configs"):
            mine, theirs = getattr(own, section), getattr(included, section)
            for name in mine.keys() & theirs.keys():
                if mine[name] != theirs[name]:
                    message = f'{said.path}: {section}.{name} is defined both in this file and in "{said.value.paths[0]}"'
                    self._error("spec.include.conflict", message, said, "rename one of them")
            sections[section] = {**theirs, **mine}
        return msgspec.structs.replace(own, **sections)

    # Services

    def _service(self, file: _File, name: str, depth: int) -> ServiceDocument | None:
        """Return a service with `extends` and its env files applied, or None after an error."""
        key = (file.shown, file.place.folder, name)
        if key not in self._services:
            self._services[key] = None  # marks the service as in progress, to detect a cycle
            written = file.written.services[name]
            document = rebased_service(self._folded(written, file), file.place.folder)
            if written.base is not None:
                document = self._extended(document, written.base, file, depth)
            self._services[key] = document
            self._count_ports(document)
        return self._services[key]

    def _extended(self, service: ServiceDocument, said: Located[Base], file: _File, depth: int) -> ServiceDocument:
        if depth >= MAX_DEPTH:
            self._error("spec.limit.depth", f"{said.path}: extends is nested more than {MAX_DEPTH} levels deep", said)
            return service
        source = self._base_file(said, file)
        if source is None:
            return service
        if said.value.service not in source.written.services:
            message = f'{said.path}: service "{said.value.service}" is not defined in {source.shown}'
            self._error("spec.extends.bad", message, said)
            return service
        base = self._service(source, said.value.service, depth + 1)
        if base is None:
            message = f'{said.path}: service "{said.value.service}" extends itself or cannot be loaded'
            self._error("spec.extends.cycle", message, said)
            return service
        self._values_left -= _weight(base)
        if self._values_left < 0:
            message = f"services inherit more than {MAX_EXTENDED_VALUES} values through extends"
            self._error("spec.limit.values", message, said, "split the stack")
            return service
        node = _service_node(source.root, said.value.service)
        if node is not None:
            self.sources.add_base(service.path, node)
        own = _service_node(file.root, service.name)
        return merge_services(base if own is None else self._left(base, own), service)

    def _base_file(self, said: Located[Base], file: _File) -> _File | None:
        if not said.value.file:
            return file
        path = posixpath.normpath(posixpath.join(file.place.folder, said.value.file))
        if path not in self._bases:
            shown = self._around.shown(path)
            root = self._tree(path, shown, said)
            if root is None:
                return None
            place = replace(file.place, folder=posixpath.dirname(path))
            interpolate(root, place.environment, self._problems)
            self._bases[path] = _File(read_stack(root, self._problems), root, shown, place)
        return self._bases[path]

    def _count_ports(self, service: ServiceDocument) -> None:
        self._ports_left -= len(service.ports)
        if self._ports_left < 0:
            message = f"the stack publishes more than {MAX_PORTS} ports"
            self._problems.error("spec.limit.ports", message, self.sources.key(service.path), "publish fewer ports")

    # Environments

    def _folded(self, written: WrittenService, file: _File) -> ServiceDocument:
        """Merge the service's env files, in order, and then its `environment` key into one environment.

        As in the Docker CLI, a variable that is empty or has no value takes its value from the outer environment, if set.
        """
        joined: dict[str, str | None] = {}
        secrets: dict[str, Located[ReferenceDocument]] = {}
        for said in written.env_files:
            joined |= self._env_file(said, file)
            secret = encrypted.secret_of(posixpath.join(file.place.folder, said.value.path))
            if secret in self.env_secrets:
                secrets[secret] = Located(said.path, ReferenceDocument(source=secret), said.node)
        joined |= written.document.environment
        outside = file.place.environment
        filled = {name: value or outside.get(name, value) for name, value in joined.items()}
        for name, value in filled.items():
            if value and not is_text(value):
                message = f'{written.document.path}: the variable "{name}" is not valid UTF-8'
                place = self.sources.position(f"{written.document.path}.environment.{name}")
                self._problems.error("spec.variable.encoding", message, place, SET_AGAIN)
        env_file = tuple(said.value for said in written.env_files)
        used = (*written.document.secrets, *secrets.values())
        return msgspec.structs.replace(written.document, environment=filled, env_file=env_file, secrets=used)

    def _env_file(self, said: Located[EnvFileDocument], file: _File) -> dict[str, str]:
        """Return the variables of an env file. A file shared by several services is parsed once."""
        path = posixpath.join(file.place.folder, said.value.path)
        data = self._optional(path) if not said.value.required else self._read(path, said)
        if data is None or not self._has_room(data, said):
            return {}
        key = (file.place.way, path)
        if key not in self._env_files:
            self._env_files[key] = self._variables(path, data, said, file.place.environment)
        return self._env_files[key]

    def _has_room(self, data: bytes, said: Located[object]) -> bool:
        """Count an env file against the total size limit, and return True if it fits."""
        self._bytes_left -= len(data)
        if self._bytes_left < 0:
            message = f"the total size of the stack's env files exceeds {MAX_ENV_BYTES} bytes"
            self._error("spec.limit.files", message, said)
        return self._bytes_left >= 0

    def _optional(self, path: str) -> bytes | None:
        self.read_paths.add(path)
        try:
            return self._files.read(path)
        except StackdError:
            return None

    def _variables(
        self, path: str, data: bytes, said: Located[EnvFileDocument], environment: Mapping[str, str]
    ) -> dict[str, str]:
        """Parse an env file. An encrypted file becomes a secret, from which the node reads the values."""
        shown = self._around.shown(path)
        try:
            if not encrypted.is_encrypted(data):
                return variables.parse(FileText(data, shown), environment, self._problems)
            found = encrypted.variables(decoded(data, shown), encrypted.secret_of(path))
            self.env_secrets[encrypted.secret_of(path)] = FileObjectDocument(file=path)
            return found
        except StackdError as error:
            self._error(error.code, f'{said.path}: "{said.value.path}" {error.message}', said, error.hint)
            return {}

    def _left(self, lower: T, upper: Node) -> T:
        """Remove from `lower` the values that the YAML tree `upper` tags with `!reset` or `!override`."""
        for path, key in taken_away(upper):
            try:
                lower = without(lower, path)
            except KeyError:
                message = f'"{path[-1]}" cannot be reset or overridden'
                self._problems.error("spec.yaml.tag", message, key.position(), "remove the tag")
        return lower

    def _error(self, code: str, message: str, said: Located[object], hint: str | None = None) -> None:
        self._problems.error(code, message, said.node.position(), hint)


def _service_node(root: Node, name: str) -> Node | None:
    services = root.entries["services"].value if isinstance(root, MappingNode) else None
    return services.entries[name].value if isinstance(services, MappingNode) and name in services.entries else None


def _weight(service: ServiceDocument) -> int:
    """Return the approximate number of values in a service."""
    parts: Iterable[object] = (getattr(service, name) for name in service.__struct_fields__)
    return 1 + sum(len(part) for part in parts if isinstance(part, tuple | dict))
