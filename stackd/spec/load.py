"""Loads a stack file. This is the package's entry point and the only module that uses the YAML library.

    text -> events -> tree -> interpolated tree -> document (as written) -> StackSpec (resolved)

A stack with several files is merged from their documents (`assemble.py`). All errors are collected and raised together as
SpecErrors; only invalid YAML stops loading early. There is no disk access: referenced files are read through the caller's
`Files` object.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

import msgspec
from ruamel.yaml import YAML
from ruamel.yaml.cyaml import CParser  # type: ignore[attr-defined]
from ruamel.yaml.error import MarkedYAMLError, YAMLError
from ruamel.yaml.events import (
    AliasEvent,
    DocumentStartEvent,
    MappingEndEvent,
    MappingStartEvent,
    ScalarEvent,
    SequenceEndEvent,
    SequenceStartEvent,
)

from stackd.base.errors import Position, Problem, StackdError
from stackd.spec import shorthand
from stackd.spec.assemble import assemble
from stackd.spec.build_recipe import BuildRecipe
from stackd.spec.compose_dialect import written_text
from stackd.spec.compose_keys import UNSUPPORTED, key_path
from stackd.spec.decoding import decoded
from stackd.spec.defaults import with_chosen_defaults
from stackd.spec.document import BuildDocument, StackDocument
from stackd.spec.dotenv import VARIABLES_FILE
from stackd.spec.encrypted import reject_encrypted
from stackd.spec.encrypted_variables import ENCRYPTED_SUFFIX, is_made_for_variables
from stackd.spec.load_context import COMPOSE_DIALECT, COMPOSE_FORMAT, DOCKER_FORMAT, FileText, LoadContext
from stackd.spec.nodes import Node, Scalar, SourceText
from stackd.spec.path_problems import PathProblems
from stackd.spec.problems import Problems
from stackd.spec.profiles import with_profiles
from stackd.spec.read.defaults import includes_defaults, written_defaults
from stackd.spec.resolve.built_images import builds_in, built_image_name, with_own_arguments
from stackd.spec.resolve.stack import resolve, stack_name
from stackd.spec.source_map import SourceMap
from stackd.spec.stack import KeyEffect, StackSpec
from stackd.spec.tree import Event, Kind, build
from stackd.spec.variables import OWN_VALUES_DEFAULTS, Variables, with_variable_files

T = TypeVar("T")

MAX_BYTES = 2 * 1024 * 1024
"""Maximum size of a stack file. Larger files are not written by hand, and a file in a watched directory is parsed on every
save.
"""

MAX_PURE_CHARACTERS = 128 * 1024
"""Maximum file length for the pure Python YAML parser, which takes about a second for this much. Larger files need the C
parser, so they must quote colons inside brackets.
"""

_EARLY_KEYS = re.compile(rb"dialect|defaults")

_UNPRINTABLE = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x84\x86-\x9f\ufffe\uffff]")
"""Characters that YAML 1.2 forbids (section 5.1), except surrogates, which decoding already rejects."""


@dataclass(frozen=True, slots=True)
class LoadedDocument:
    """A stack whose files are parsed and merged, but not yet checked for conflicts or undefined references. `around` holds the
    inputs for loading, including the variables from `.env`, and `problems` the errors and warnings so far.
    """

    document: StackDocument
    around: LoadContext
    sources: SourceMap
    problems: Problems
    side_files: frozenset[str]
    variables: frozenset[tuple[str, str]] = field(default=frozenset(), repr=False)

    @property
    def environment(self) -> Variables:
        return Variables.of(self.around, self.problems)


@dataclass(frozen=True, slots=True)
class LoadedStack:
    """A stack that loaded without errors. `sources` gives the file position of each key. `side_files` lists the paths of all
    referenced files, such as env files, relative to the stack file, so that they can be watched for changes. `builds` has the
    `build` sections by service name. `variables` are the names and values that were
    interpolated, from the caller's environment or from `.env` files.
    """

    spec: StackSpec
    sources: SourceMap
    warnings: tuple[Problem, ...]
    file: str
    side_files: tuple[str, ...]
    builds: Mapping[str, BuildDocument] = field(default_factory=dict)
    env_file_format: str = DOCKER_FORMAT
    variables: frozenset[tuple[str, str]] = field(default=frozenset(), repr=False)
    dialect: str = ""
    defaults: str = ""
    """The `defaults` that the source's settings choose."""
    env_files: frozenset[str] = frozenset()
    """Those of `side_files` that were looked up for their variables."""
    keeps_failures: bool = False
    source_builds: bool = False
    """Its source's settings ask for its `builds`."""
    recipes: Mapping[str, BuildRecipe] = field(default_factory=dict)
    """The builds of a commit by the hash of their inputs, which their services' images then name (`gitops.stack_builds`)."""

    def unsupported_keys(self) -> tuple[Problem, ...]:
        """Return an error for each unsupported Compose key.

        The cluster refuses these keys, unless the service was already deployed while they were ignored.
        """
        return tuple(
            Problem(UNSUPPORTED, f"{path}: {key.value} is not supported", self.sources.position(path), key.reason)
            for service in self.spec.services
            for key in service.compose_keys
            if key.effect is KeyEffect.UNSUPPORTED and (path := key_path(service.name, key))
        )


def load_stack(text: bytes, around: LoadContext, overrides: Sequence[FileText] = ()) -> LoadedStack:
    """Load the stack file `text` and apply `overrides` in order. Raises SpecErrors with all errors."""
    loaded = load_document(text, around, overrides)
    builds = source_builds_in(loaded) if around.source_builds else builds_in(loaded.document)
    document = _with_built_images(loaded, builds) if around.builds else loaded.document
    resolved = resolve(document, loaded.around, loaded.sources, loaded.problems)
    loaded.problems.raise_errors(with_warnings=True)
    side_files = tuple(sorted(loaded.side_files | resolved.side_files))
    warnings = loaded.problems.warnings()
    if around.builds or around.source_builds:
        warnings = tuple(warning for warning in warnings if not _says_build_is_ignored(warning))
    return LoadedStack(
        resolved.spec,
        loaded.sources,
        warnings,
        around.file,
        side_files,
        builds,
        loaded.around.env_file_format,
        loaded.variables,
        loaded.around.dialect,
        around.defaults,
        frozenset(loaded.environment.files.paths),
        around.keeps_failures,
        around.source_builds and bool(builds),
    )


def source_builds_in(loaded: LoadedDocument) -> dict[str, BuildDocument]:
    """Return the `build` sections as a source builds them, with a value for each argument."""
    problems = PathProblems(loaded.problems, loaded.sources)
    return {
        name: with_own_arguments(build, f"services.{name}.build", loaded.environment, problems)
        for name, build in builds_in(loaded.document).items()
    }


def _says_build_is_ignored(warning: Problem) -> bool:
    return warning.code == "spec.key.ignored" and warning.key.endswith(".build")


def _with_built_images(loaded: LoadedDocument, builds: Mapping[str, BuildDocument]) -> StackDocument:
    """Return the document with a default image name, STACK-SERVICE as in Compose, for each service in `builds` without one."""
    services = dict(loaded.document.services)
    for name in builds:
        default = built_image_name(stack_name(loaded.document, loaded.around, loaded.problems), name)
        services[name] = msgspec.structs.replace(services[name], image=services[name].image or default, pull_policy="")
    return msgspec.structs.replace(loaded.document, services=services)


def load_document(text: bytes, around: LoadContext, overrides: Sequence[FileText] = ()) -> LoadedDocument:
    """Parse the stack file `text` and merge `overrides` into it, without yet checking for conflicts or undefined references.

    Raises SpecErrors only for invalid YAML. Other errors are returned in the result.
    """
    defaults = around.defaults
    for layer in (FileText(text, around.file), *overrides):  # these two keys decide how env files are read
        if _EARLY_KEYS.search(layer.text.replace(b"\0", b"")):
            root = parse(layer.text, layer.file, Problems())
            around = replace(around, dialect=written_text(root, "x-stackd", "dialect") or around.dialect)
            defaults = written_defaults(root) or defaults
    if includes_defaults(defaults, OWN_VALUES_DEFAULTS):
        return _load_document(text, around, overrides, prefers_own=True)
    loaded = _load_document(text, around, overrides, skip_encrypted=True)
    layers = (text, *(layer.text for layer in overrides if around.named_environment.name))
    if _needs_skipped_files(loaded, has_env_file=any(b"env_file" in layer for layer in layers)):
        return _load_document(text, around, overrides)
    return loaded


def _needs_skipped_files(loaded: LoadedDocument, *, has_env_file: bool) -> bool:
    """Return True if stackd 1.2 would have refused a stack that was loaded without its encrypted files, or if it lacks a
    variable of a file that was encrypted since.
    """
    files = loaded.environment.files
    if not files.skipped_paths:
        return False
    if loaded.problems.codes:
        return True
    if not has_env_file and not all(path.endswith(ENCRYPTED_SUFFIX) for path in files.skipped_paths):
        return True
    missing = {name for name in files.skipped if name not in loaded.environment}
    if any(secret.environment in missing for secret in loaded.document.secrets.values()):
        return True
    unset = {warning.subject for warning in loaded.problems.warnings() if warning.code == "spec.variable.unset"}
    return any(is_made_for_variables(files.skipped[name].text) for name in missing & unset)


def _load_document(
    text: bytes, around: LoadContext, overrides: Sequence[FileText], *, skip_encrypted: bool = False, prefers_own: bool = False
) -> LoadedDocument:
    problems = Problems()
    environment, looked_for = with_variable_files(around, problems, skip_encrypted=skip_encrypted, prefers_own=prefers_own)
    around = replace(around, environment=environment, variable_files=(), merged=(around.file, *(one.file for one in overrides)))
    assembled = assemble((FileText(text, around.file), *overrides), parse, around, problems)
    around = replace(around, env_file_format=COMPOSE_FORMAT if around.dialect == COMPOSE_DIALECT else assembled.env_file_format)
    if assembled.document.extension.dialect not in ("", around.dialect):
        place = assembled.sources.position("x-stackd.dialect")
        problems.error("spec.dialect", "x-stackd.dialect cannot come from a variable", place, "write compose or swarm")
    active = {*around.profiles, *filter(None, environment.get("COMPOSE_PROFILES", "").split(","))}
    document = with_chosen_defaults(with_profiles(assembled.document, active), around)
    _warn_of_base_values(document, around, assembled.sources, problems)
    _check_named_variables(document, environment, assembled.sources, problems)
    if (suffix := around.named_environment.suffix) and (name := stack_name(document, around, Problems())):
        document = msgspec.structs.replace(document, name=name + suffix)
        try:
            shorthand.stack_name(document.name)
        except StackdError as error:
            problems.caught(error, Position(around.file))
    return LoadedDocument(document, around, assembled.sources, problems, looked_for | assembled.side_files, assembled.variables)


def _check_named_variables(document: StackDocument, variables: Variables, sources: SourceMap, problems: Problems) -> None:
    """Report the encrypted variables that are read by name, for something other than a secret."""
    if not variables.encrypted:
        return
    uses = {f"configs.{key}.environment": config.environment for key, config in document.configs.items()}
    for where, name in {**uses, "the choice of profiles": "COMPOSE_PROFILES"}.items():
        for variable in variables.encrypted.used_in(variables.get(name, "")):
            variable.report_misplaced(where, sources.position(where) or Position(variable.file), problems)


def _exists(path: str, around: LoadContext) -> bool:
    try:
        around.files.read(path)
    except StackdError:
        return False
    return True


def _warn_of_base_values(document: StackDocument, around: LoadContext, sources: SourceMap, problems: Problems) -> None:
    """Warn if a service gets `.env` as its `env_file` but not `.env.NAME`, which by itself only supplies `${VARIABLES}`."""
    environment = around.named_environment.name
    own = f"{VARIABLES_FILE}.{environment}"
    for name, service in document.services.items() if environment else ():
        paths = {posixpath.normpath(one.path) for one in service.env_file}
        if VARIABLES_FILE in paths and own not in paths:
            if not _exists(own, around) and not _exists(own + ENCRYPTED_SUFFIX, around):
                return
            message = f"service {name} gets the values of {VARIABLES_FILE} in {environment}, and not those of {own}"
            hint = f"add `env_file: {own}` to the service in the overlay of {environment}"
            problems.warning("environment.shared", message, sources.position(f"services.{name}.env_file"), hint)


def parse(text: bytes, file: str, problems: Problems) -> Node:
    """Parse a file into a YAML tree. For invalid YAML, raises SpecErrors, including the problems collected earlier."""
    try:
        source = SourceText(file, _text(text, file))
        reject_encrypted(source.text, file)
        _check_characters(source)
        try:
            root = build(_events(source, pure=False), source, problems)
        except _ColonInFlowError:
            source = SourceText(file, source.text, yaml_1_2=True)
            root = build(_events(source, pure=True), source, problems)
        if isinstance(root, Scalar) and (cause := _paste_error(source, root.line)) is not None:
            raise cause
        return root
    except StackdError as error:
        problems.caught(error, Position(file))
        problems.raise_errors()
        raise


def scan(source: SourceText, read: Callable[[Iterator[Event]], T]) -> T:
    """Pass the YAML events of a file other than a stack file to `read`, and return its result.

    `read` should stop on deep nesting, which makes the scanner very slow. Raises StackdError for invalid YAML.
    """
    try:
        return read(_events(source, pure=False))
    except _ColonInFlowError:
        return read(_events(source, pure=True))


def _text(text: bytes, file: str) -> str:
    if len(text) > MAX_BYTES:
        message = f"the file is {len(text)} bytes; the limit is {MAX_BYTES}"
        raise StackdError("spec.limit.size", message, position=Position(file), hint="split the file into several stacks")
    return decoded(text, file)


def _check_characters(source: SourceText) -> None:
    found = _UNPRINTABLE.search(source.text)
    if found is not None:
        message = f"the character U+{ord(found[0]):04X} is not allowed in a stack file"
        hint = 'write the character as an escape in double quotes, such as "\\x1b"'
        if found[0] == "\0":
            hint = "the file is corrupt from here on, or continues in UTF-16 (as written by >> on Windows): save it as UTF-8"
        raise StackdError("spec.yaml.character", message, position=source.place(found.start()), hint=hint)


class _ColonInFlowError(Exception):
    """Raised when the C parser finds an unquoted colon in a flow collection, as in `[http://host]`."""


def _events(source: SourceText, *, pure: bool) -> Iterator[Event]:
    """Parse YAML text and yield its events (scalar, start of a mapping, and so on). Raises StackdError for invalid YAML.

    The C parser implements YAML 1.1, where a plain scalar in a flow collection cannot contain a colon. YAML 1.2 allows it and
    stack files use it (`test: [CMD, curl, http://localhost]`), so such files go through the slower pure Python parser, selected
    by `pure`.
    """
    try:
        for event in _parser_events(source.text, pure=pure):
            translated = _translated(event)
            if translated is not None:
                yield translated
    except MarkedYAMLError as exc:
        if not pure and exc.problem == "found unexpected ':'" and len(source.text) <= MAX_PURE_CHARACTERS:
            raise _ColonInFlowError from exc
        raise _syntax_error(exc, source) from exc
    except YAMLError as exc:
        raise StackdError("spec.yaml.syntax", f"invalid YAML: {exc}", position=source.position(0, 0)) from exc


def _parser_events(text: str, *, pure: bool) -> Iterable[object]:
    if pure:
        return YAML(typ="safe", pure=True).parse(text)  # type: ignore[no-any-return]
    return iter(CParser(text).get_event, None)  # `YAML` would search the disk for plug-ins each time


_KINDS = {
    ScalarEvent: Kind.SCALAR,
    MappingStartEvent: Kind.MAPPING,
    MappingEndEvent: Kind.END,
    SequenceStartEvent: Kind.SEQUENCE,
    SequenceEndEvent: Kind.END,
    AliasEvent: Kind.ALIAS,
    DocumentStartEvent: Kind.DOCUMENT,
}


def _translated(event: Any) -> Event | None:
    """Convert a ruamel.yaml parser event to stackd's own event type, or return None if it is not needed to build the tree."""
    kind = _KINDS.get(type(event))
    if kind is None:
        return None
    start = event.start_mark
    end = event.end_mark
    if kind is Kind.SCALAR:
        anchor = event.anchor or ""
        return Event(kind, start.line, start.column, end.line, end.column, anchor, _tag(event), event.value, not event.style)
    if kind in (Kind.END, Kind.DOCUMENT):
        return Event(kind, start.line, start.column, end.line, end.column)
    tag = "" if kind is Kind.ALIAS else _tag(event)
    return Event(kind, start.line, start.column, end.line, end.column, event.anchor or "", tag)


def _tag(event: Any) -> str:
    """Return a YAML event's tag with the `!!` handle expanded, or "" if it has none."""
    return str(event.tag) if event.tag else ""


_COMPARE = "check the indentation against the lines above"
_SYNTAX = (
    ("mapping values are not allowed", 'unexpected ": "', f"quote a value that contains a colon, or {_COMPARE}"),
    ("cannot start any token", "a value cannot start with this character", "quote a value that starts with @, ` or %"),
    ("found unexpected ':'", "unexpected colon", "inside brackets, quote a value that contains a colon"),
    ("did not find expected key", "this line does not continue the mapping above", _COMPARE),
    (
        "did not find expected '-' indicator",
        "expected an item of the list above",
        f"start each item with a dash, or {_COMPARE}",
    ),
    ("could not find expected ':'", "missing colon after a key", 'separate the key and its value with ": "'),
    ("did not find expected ',' or", "unclosed bracket or missing comma", None),
    ("unknown escape character", "unknown escape sequence", "write two backslashes, or use single quotes"),
)
"""Maps the YAML scanner's errors to user-friendly messages and hints."""

_EQUALS = re.compile(r" *[A-Za-z_][\w.-]* *(=)(?: .*)?")

_UNQUOTED = re.compile(r""""[^"]*"|'[^']*'|(?:^|(?<=\s))#.*""")
"""Matches quoted strings and comments, which may contain any character."""

_MISSING_SPACE = re.compile(r"( *(?:- )?)([A-Za-z_][\w.-]*:)\S[^#]*")
"""Matches a `key:value` line that is missing the space after the colon."""


def _syntax_error(error: MarkedYAMLError, source: SourceText) -> StackdError:
    """Convert a YAML scanner error to a user-friendly error at the position of the likely mistake."""
    problem = error.problem or "syntax error"
    mark, context = error.problem_mark, error.context_mark
    tab = _tab_position(source, mark.line if mark else 0)
    if tab is not None and ("tab character" in problem or "cannot start any token" in problem):
        return StackdError(
            "spec.yaml.tab", "tabs are not allowed for indentation in YAML", position=tab, hint="indent with spaces"
        )
    if mark is not None and mark.line < len(source.lines) and source.lines[mark.line][mark.column :].startswith("\t"):
        position = source.position(mark.line, mark.column)
        return StackdError(
            "spec.yaml.tab", "a tab is not allowed here in YAML", position=position, hint="replace it with a space"
        )
    if context is not None and "unexpected end of stream" in problem:
        return StackdError("spec.yaml.syntax", "unterminated quoted string", position=_mark_position(source, context))
    if "mapping values are not allowed" in problem and (blank := _missing_space_error(source, mark.line)) is not None:
        return blank
    if (cause := _paste_error(source, mark.line if mark else 0)) is not None:
        return cause
    known = next(((summary, hint) for part, summary, hint in _SYNTAX if part in problem), None)
    summary, hint = known or (f"{error.context}: {problem}" if error.context else problem, None)
    return StackdError("spec.yaml.syntax", f"invalid YAML: {summary}", position=_mark_position(source, mark), hint=hint)


def _paste_error(source: SourceText, line: int) -> StackdError | None:
    """Return a more helpful error if the YAML syntax error on `line` seems to come from copying and pasting, else None.

    This detects stray lines such as a Markdown code fence, and Unicode lookalikes such as curly quotes on this line or the
    previous one.
    """
    from stackd.spec import lookalikes, paste_artifacts

    found = paste_artifacts.find_pasted_line(source, line)
    if found is not None:
        number, what, hint = found
        position = source.position(number, 0, len(source.lines[number]))
        return StackdError("spec.yaml.syntax", f"invalid YAML: this line is {what}", position=position, hint=hint)
    written = [number for number in range(min(line, len(source.lines) - 1), -1, -1) if source.lines[number].strip()]
    for number in written[:2]:
        text = _UNQUOTED.sub(lambda part: "x" * len(part[0]), source.lines[number])
        if (at := lookalikes.find_in_syntax(text)) is not None:
            message = "invalid YAML: found a lookalike or invisible Unicode character"
            hint = lookalikes.hint_for(source.lines[number], at)
            return StackdError("spec.yaml.syntax", message, position=source.position(number, at), hint=hint)
    return None


def _missing_space_error(source: SourceText, line: int) -> StackdError | None:
    """Return an error for a line like `image:nginx` or `image = nginx`, which the scanner only notices on the next line."""
    before = source.lines[line - 1] if 0 < line < len(source.lines) else ""
    if equals := _EQUALS.fullmatch(before):
        position = source.position(line - 1, equals.start(1))
        return StackdError(
            "spec.yaml.syntax", "a key must be followed by a colon, not by =", position=position, hint='write ": "'
        )
    found = _MISSING_SPACE.fullmatch(before)
    if found is None:
        return None
    position = source.position(line - 1, len(found[1]), len(found[2]))
    return StackdError(
        "spec.yaml.syntax", f'missing space after "{found[2]}"', position=position, hint="add a space before the value"
    )


def _tab_position(source: SourceText, line: int) -> Position | None:
    """Return the position of the first tab in the indentation of `line`, if any."""
    text = source.lines[line] if line < len(source.lines) else ""
    column = text.find("\t", 0, len(text) - len(text.lstrip()))
    return source.position(line, column) if column >= 0 else None


def _mark_position(source: SourceText, mark: Any) -> Position:
    """Convert a YAML scanner mark to a file position. A mark past the end of the text maps to the last line."""
    if mark is None or not source.lines:
        return source.position(0, 0)
    last = len(source.lines) - 1
    return source.position(mark.line, mark.column) if mark.line <= last else source.position(last, len(source.lines[last]))
