"""Assembles one stack from several files: override files, `include` and `extends`.

Each file is read, interpolated and typed separately, then merged as a document (`merge.py`). Relative paths are resolved
against the file's own directory, except in override files, which use the first file's directory. Limits on reading and
expansion keep a small file from expanding to gigabytes.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace

import msgspec

from stackd.spec.based_on import with_bases
from stackd.spec.compose import dialect as compose_dialect
from stackd.spec.compose.jobs import move_jobs_to_services
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import Located, ServiceDocument, StackDocument
from stackd.spec.env import dotenv
from stackd.spec.env.commit_id import COMMIT_MARKER
from stackd.spec.env.interpolate import Interpolation, interpolate
from stackd.spec.env.misplaced_variables import report_misplaced, report_misplaced_commit
from stackd.spec.env.variables import Variables
from stackd.spec.load_context import (
    COMPOSE_DIALECT,
    COMPOSE_FORMAT,
    PROJECT_NAME,
    FileText,
    LoadContext,
    RecordingEnvironment,
    layered,
)
from stackd.spec.named_environment import ENVIRONMENT_VARIABLE
from stackd.spec.nodes import Mapping as MappingNode
from stackd.spec.nodes import Node, Scalar
from stackd.spec.overlays.merge import merge_services, merge_stacks, with_defaults
from stackd.spec.overlays.merge_tags import remove_path, tagged_paths
from stackd.spec.overlays.omissions import warn_of_hidden_mounts, without_omitted
from stackd.spec.overlays.rebase import rebased_service, rebased_stack
from stackd.spec.read.env_files import EnvFiles, FileContext
from stackd.spec.read.ports import MAX_PORTS
from stackd.spec.read.service import Base
from stackd.spec.read.stack import Include, WrittenStack, read_base_service, read_stack
from stackd.spec.side_files import SideFiles

MAX_FILES = 64
"""Maximum number of stack files in one stack."""

MAX_DEPTH = 16
"""Maximum nesting depth of `include` and of `extends`."""

MAX_EXTENDED_VALUES = 300_000
"""Maximum total number of values inherited through `extends`, the same as the limit for one file. Otherwise a large base that
many services extend could exhaust memory.
"""

_CONFLICT_HINT = "set `dialect: compose` to merge them as Compose does, or rename one of the two definitions"

Parse = Callable[[bytes, str, Problems], Node]


@dataclass(frozen=True, slots=True)
class Assembled:
    """The result of merging a stack's files. `sources` gives the file position of each key. `side_files` lists the other files
    looked up, such as includes and env files, relative to the Compose project directory. `env_file_format` is the one that the
    files or their source chose. `variables` are the names and values that were interpolated.
    """

    document: StackDocument
    sources: SourceMap
    side_files: frozenset[str]
    env_file_format: str
    variables: frozenset[tuple[str, str]] = frozenset()
    env_overrides: tuple[tuple[str, str], ...] = ()


def assemble(texts: Sequence[FileText], parse: Parse, around: LoadContext, problems: Problems) -> Assembled:
    """Merge the files in `texts`, with later files overriding earlier ones. Raises SpecErrors only for invalid YAML."""
    assembler = _Assembler(parse, around, problems)
    environment = Variables.of(around, problems)
    document = assembler.stack(texts, FileContext(environment))
    document = msgspec.structs.replace(document, secrets=assembler.env_files.secrets | document.secrets)
    used = frozenset(one for one in assembler.interpolated if one[0] not in (ENVIRONMENT_VARIABLE, PROJECT_NAME))
    side_files = frozenset(assembler.side_files.paths | environment.files.paths)
    overrides = tuple(assembler.env_files.overrides.paths.items())
    return Assembled(document, assembler.sources, side_files, assembler.env_file_format, used, overrides)


class _File(msgspec.Struct, frozen=True):
    """A parsed stack file: its typed content, its YAML tree, its path as shown in errors, and the variables and base directory
    that apply to it.
    """

    written: WrittenStack
    root: Node
    display_path: str
    context: FileContext


class _Assembler:
    """Merges one stack from its override, included and extended files, caching the files read and the services built."""

    def __init__(self, parse: Parse, around: LoadContext, problems: Problems) -> None:
        self.sources = SourceMap()
        self.interpolated: set[tuple[str, str]] = set()
        self.side_files = SideFiles(around.files, problems)
        self.env_files = EnvFiles(around, self.side_files, self.sources, problems)
        self._parse = parse
        self._load_context = around
        self._problems = problems
        self._trees: dict[str, Node | None] = {}
        self._bases: dict[str, _File] = {}
        self.env_file_format = around.env_file_format
        self._services: dict[tuple[str, str, str], ServiceDocument | None] = {}
        self._included: set[str] = set()
        self._values_left = MAX_EXTENDED_VALUES
        self._ports_left = MAX_PORTS

    # Files

    def stack(self, texts: Sequence[FileText], place: FileContext) -> StackDocument:
        """Load several stack files and merge them in order."""
        first, *others = [(self._parse(text.text, text.file, self._problems), text.file) for text in texts]
        roots = [root for root, _ in (first, *others)]
        for root in roots:
            self.env_file_format = compose_dialect.written_text(root, "x-stackd", "env_file") or self.env_file_format
            self.env_files.overrides.add_from(root, place.environment, self._problems)
        self.env_files.has_chosen_syntax |= bool(self.env_file_format or self._load_context.dialect)
        if self._as_compose:
            name = self._project_name(roots, place) + self._load_context.named_environment.suffix
            place = replace(place, environment=place.environment.with_default(PROJECT_NAME, name))
        stack = self._stack_of(*first, place)
        for root, display_path in others:
            stack = self._overridden(stack, root, self._stack_of(root, display_path, place))
        return with_defaults(with_bases(without_omitted(stack, self._problems), self.sources, self._problems))

    @property
    def _as_compose(self) -> bool:
        return self.env_file_format == COMPOSE_FORMAT or self._load_context.dialect == COMPOSE_DIALECT

    def _project_name(self, roots: Sequence[Node], place: FileContext) -> str:
        """Return the stack's name, which is needed before the other values in its files can be interpolated."""
        for root in reversed(roots):
            if (
                isinstance(root, MappingNode)
                and "name" in root.entries
                and isinstance(node := root.entries["name"].value, Scalar)
            ):
                default = {PROJECT_NAME: self._load_context.name or ""}
                Interpolation(layered(place.environment, default), self._problems).visit(node)
                return str(node.value)
        return self._load_context.name or ""

    def _overridden(self, stack: StackDocument, root: Node, upper: StackDocument) -> StackDocument:
        """Merge an override file, whose YAML tree is `root` and whose content is `upper`, into `stack`."""
        lower = self._apply_merge_tags(stack, root)
        warn_of_hidden_mounts(lower, upper, self._problems)
        merged = merge_stacks(lower, upper, as_compose=self._as_compose)
        if not self._as_compose:
            return merged
        objects = compose_dialect.merge_definitions(lower, upper)
        return msgspec.structs.replace(merged, networks=objects.networks, volumes=objects.volumes)

    def _interpolate(self, root: Node, place: FileContext) -> None:
        move_jobs_to_services(root, self._problems)
        is_for_compose = self._as_compose or (not self._load_context.dialect and compose_dialect.uses_working_directory(root))
        if is_for_compose and compose_dialect.WORKING_DIRECTORY not in place.environment:
            compose_dialect.resolve_working_directory(root, place.folder)
        environment = RecordingEnvironment(place.environment)
        secret = place.environment.encrypted
        for value in interpolate(root, environment, self._problems, as_compose=self._as_compose):
            secret.assume_not_empty(value)
        if secret:
            report_misplaced(root, secret, self._problems)
        if any(COMMIT_MARKER in value for value in environment.used.values()):
            report_misplaced_commit(root, self._problems)
        for name, value in environment.used.items():
            if value != COMMIT_MARKER and not secret.used_in(value):
                self.interpolated.add((name, value))
        if self._as_compose:
            compose_dialect.drop_repeated_items(root)
            compose_dialect.split_mount_options(root)
            compose_dialect.mark_cleared_entrypoints(root)

    def _stack_of(self, root: Node, display_path: str, place: FileContext) -> StackDocument:
        """Convert one stack file's YAML tree to typed services, networks and so on, after interpolating variables. Everything
        that the file includes or extends is merged in.
        """
        self._interpolate(root, place)
        self.sources.add_root(root)
        file = _File(read_stack(root, self._problems, as_compose=self._as_compose), root, display_path, place)
        written = file.written
        if written.extension.env_file and not place.include_chain:
            self.env_file_format = written.extension.env_file
        self.env_files.check_total_size([entry for service in written.services.values() for entry in service.env_files], place)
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
        lower = StackDocument()
        for located in written.includes:
            included = self._include(located, file)
            if included is not None and self._as_compose:
                lower = compose_dialect.merge_definitions(lower, included)
            elif included is not None:
                own = self._add_included(own, included, located)
        return compose_dialect.merge_definitions(self._apply_merge_tags(lower, root), own) if lower != StackDocument() else own

    def _tree(self, path: str, display_path: str, located: Located[object]) -> Node | None:
        """Return the YAML tree of an included or extended file, or None after reporting an error. Each file is parsed once."""
        if path in self._trees:
            return self._trees[path]
        self._trees[path] = None
        if len(self._trees) > MAX_FILES:
            self._error("spec.limit.files", f"{located.path}: the stack uses more than {MAX_FILES} files", located)
            return None
        data = self.side_files.read(path, located)
        if data is not None:
            self._trees[path] = self._parse(data, display_path, self._problems)
        return self._trees[path]

    # Includes

    def _include(self, located: Located[Include], file: _File) -> StackDocument | None:
        """Load the files of one Compose `include` item as a stack. Return None if they were already included, or after
        reporting an error.
        """
        paths = [posixpath.join(file.context.folder, path) for path in located.value.paths]
        first = posixpath.normpath(paths[0])
        if first in file.context.include_chain:
            self._error("spec.include.cycle", f'{located.path}: "{first}" includes itself', located)
            return None
        if len(file.context.include_chain) >= MAX_DEPTH:
            self._error("spec.limit.depth", f"{located.path}: includes are nested more than {MAX_DEPTH} levels deep", located)
            return None
        if first in self._included:
            return None
        self._included.add(first)
        folder = posixpath.dirname(first)
        if located.value.project_directory:
            folder = posixpath.normpath(posixpath.join(file.context.folder, located.value.project_directory))
        folder = "" if folder == "." else folder
        place = FileContext(self._included_environment(located, file, folder), folder, (*file.context.include_chain, first))
        stack: StackDocument | None = None
        for path in paths:
            display_path = self._load_context.shown(path)
            root = self._tree(path, display_path, located)
            if root is not None:
                upper = self._stack_of(root, display_path, place)
                if stack is not None and not located.value.project_directory:
                    self._warn_of_foreign_files(upper, path, folder)
                stack = upper if stack is None else self._overridden(stack, root, upper)
        return None if stack is None else with_defaults(stack)

    def _warn_of_foreign_files(self, upper: StackDocument, path: str, folder: str) -> None:
        """Warn if the override file `path` takes a secret or config from `folder`, the base file's directory.

        That is probably unintended: a staging override with `file: ./secrets.yaml` gets the production secrets.
        """
        own = posixpath.normpath(posixpath.dirname(path))
        for section, items in (("secrets", upper.secrets), ("configs", upper.configs)):
            for name, item in items.items():
                file = posixpath.normpath(item.file)
                if item.file and own != (folder or ".") and posixpath.dirname(file) == folder:
                    key = f"{section}.{name}.file"
                    message = (
                        f"{key} is {self._load_context.shown(file)}: "
                        "paths in an override file are relative to the base file's directory"
                    )
                    hint = f"to use a file next to {self._load_context.shown(path)}, write its path relative to the base file"
                    self._problems.warning("spec.include.path", message, self.sources.position(key), hint)

    def _included_environment(self, located: Located[Include], file: _File, folder: str) -> Variables:
        """Return the variables for an included file.

        The including file's variables take precedence over the include's `env_file`, or else the `.env` in its directory.
        """
        outer = file.context.environment
        paths = [posixpath.join(file.context.folder, path) for path in located.value.env_files]
        is_named = bool(paths)
        if not paths and folder != file.context.folder:
            paths = [posixpath.join(folder, dotenv.VARIABLES_FILE)]
        texts: dict[str, FileText] = {}
        for path in paths:
            texts |= self.env_files.texts(path, located, outer, is_required=is_named)
        return outer.with_files(texts)

    def _add_included(self, own: StackDocument, included: StackDocument, located: Located[Include]) -> StackDocument:
        """Add an included stack to the including one. An include only adds; changing a definition takes an override file."""
        sections: dict[str, dict[str, object]] = {}
        for section in ("services", "networks", "volumes", "secrets", "configs"):
            own_items, included_items = getattr(own, section), getattr(included, section)
            for name in own_items.keys() & included_items.keys():
                if own_items[name] != included_items[name]:
                    message = f'{located.path}: {section}.{name} is defined both in this file and in "{located.value.paths[0]}"'
                    self._error("spec.include.conflict", message, located, _CONFLICT_HINT)
            sections[section] = {**included_items, **own_items}
        for name, service in own.services.items():
            if included.services.get(name, service) != service:  # one half alone would bring further errors, such as no image
                sections["services"][name] = merge_services(included.services[name], service)
        return msgspec.structs.replace(own, **sections)

    # Services

    def _service(self, file: _File, name: str, depth: int) -> ServiceDocument | None:
        """Return a service with `extends` and its env files applied, or None after an error."""
        key = (file.display_path, file.context.folder, name)
        if key not in self._services:
            self._services[key] = None  # marks the service as in progress, to detect a cycle
            written = file.written.services[name]
            document = self.env_files.merge_into(written, file.context, as_compose=self._as_compose)
            document = rebased_service(document, file.context.folder)
            if written.label_files:
                labels = self.env_files.labels(written, file.context)
                document = msgspec.structs.replace(document, labels=labels | document.labels)
            if written.base is not None:
                document = self._extended(document, written.base, file, depth)
            self._services[key] = document
            self._count_ports(document)
        return self._services[key]

    def _extended(self, service: ServiceDocument, located: Located[Base], file: _File, depth: int) -> ServiceDocument:
        if depth >= MAX_DEPTH:
            self._error("spec.limit.depth", f"{located.path}: extends is nested more than {MAX_DEPTH} levels deep", located)
            return service
        source = self._base_file(located, file)
        if source is None:
            return service
        if located.value.service not in source.written.services:
            source.written.services.update(read_base_service(source.root, located.value.service, self._problems))
        if located.value.service not in source.written.services:
            message = f'{located.path}: service "{located.value.service}" is not defined in {source.display_path}'
            self._error("spec.extends.bad", message, located)
            return service
        base = self._service(source, located.value.service, depth + 1)
        if base is None:
            message = f'{located.path}: service "{located.value.service}" extends itself or cannot be loaded'
            self._error("spec.extends.cycle", message, located)
            return service
        self._values_left -= _count_values(base)
        if self._values_left < 0:
            message = f"services inherit more than {MAX_EXTENDED_VALUES} values through extends"
            self._error("spec.limit.values", message, located, "split the stack")
            return service
        node = _service_node(source.root, located.value.service)
        if node is not None:
            self.sources.add_base(service.path, node)
        self.env_files.overrides.protect(service.name, self.env_files.overrides.protected(base.name))
        own = _service_node(file.root, service.name)
        lower = base if own is None else self._apply_merge_tags(base, own)
        return merge_services(lower, service, as_compose=self._as_compose)

    def _base_file(self, located: Located[Base], file: _File) -> _File | None:
        """Return the file that `extends` refers to.

        Only the extended services are parsed, since the others need not be valid.
        """
        if not located.value.file:
            return file
        path = posixpath.normpath(posixpath.join(file.context.folder, located.value.file))
        if path not in self._bases:
            display_path = self._load_context.shown(path)
            root = self._tree(path, display_path, located)
            if root is None:
                return None
            place = replace(file.context, folder=posixpath.dirname(path))
            self._interpolate(root, place)
            self._bases[path] = _File(WrittenStack(), root, display_path, place)
        return self._bases[path]

    def _count_ports(self, service: ServiceDocument) -> None:
        self._ports_left -= len(service.ports)
        if self._ports_left < 0:
            message = f"the stack publishes more than {MAX_PORTS} ports"
            self._problems.error("spec.limit.ports", message, self.sources.key(service.path), "publish fewer ports")

    def _apply_merge_tags[T](self, lower: T, upper: Node) -> T:
        """Return the base definition `lower` without the values that an overriding file's YAML tree, `upper`, tags with
        `!reset` or `!override`, so that a later merge does not keep them.
        """
        for path, key in tagged_paths(upper):
            try:
                lower = remove_path(lower, path)
            except KeyError:
                message = f'"{path[-1]}" cannot be reset or overridden'
                self._problems.error("spec.yaml.tag", message, key.position(), "remove the tag")
        return lower

    def _error(self, code: str, message: str, located: Located[object], hint: str | None = None) -> None:
        self._problems.error(code, message, located.node.position(), hint, key=located.path)


def _service_node(root: Node, name: str) -> Node | None:
    services = root.entries["services"].value if isinstance(root, MappingNode) else None
    return services.entries[name].value if isinstance(services, MappingNode) and name in services.entries else None


def _count_values(service: ServiceDocument) -> int:
    """Return the approximate number of list items and mapping entries in a service definition, to limit how much `extends` may
    copy.
    """
    parts: Iterable[object] = (getattr(service, name) for name in service.__struct_fields__)
    return 1 + sum(len(part) for part in parts if isinstance(part, tuple | dict))
