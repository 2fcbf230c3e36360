"""Loads the content of configs and secrets from a file, inline text or an environment variable."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from stackd.base.errors import StackdError
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import FileObjectDocument
from stackd.spec.env.encrypted import is_encrypted, split_key
from stackd.spec.files import MAX_CONFIG_BYTES, MAX_FILE_BYTES, MAX_SECRET_BYTES, Files
from stackd.spec.hazards import Hazard, accepting_line

MAX_TOTAL_BYTES = 64 * 1024 * 1024
"""Maximum total size of a stack's configs and secrets, counting each use separately."""

ENCRYPTED_CONFIG = "spec.config.encrypted"

_LIMITS = {"configs": MAX_CONFIG_BYTES, "secrets": MAX_SECRET_BYTES}


def encrypted_config_hazards(keys: Iterable[str], accepted: Sequence[str]) -> Iterator[Hazard]:
    """Yield a hazard for each of these encrypted configs that `x-stackd.encrypted_configs` doesn't accept."""
    asked = [key for key in keys if key not in accepted]
    line = accepting_line("encrypted_configs", (*accepted, *asked))
    for key in asked:
        yield Hazard(
            code=ENCRYPTED_CONFIG,
            subject=key,
            message=f"configs.{key} is encrypted with SOPS, and its tasks would get the ciphertext",
            choices=("move it to `secrets`, which are decrypted", f"if the program decrypts it, {line}"),
            key=f"configs.{key}.file",
        )


class Contents:
    """Loads the configs and secrets of one stack. A file used by several of them is read once."""

    def __init__(
        self, files: Files, environment: Mapping[str, str], problems: PathProblems, *, may_be_empty: bool = False
    ) -> None:
        self.read_paths: set[str] = set()
        self.encrypted: dict[str, str] = {}
        """The file path of each SOPS-encrypted secret, by its key under `secrets:` in the stack file."""
        self.encrypted_configs: list[str] = []
        """The keys of the configs whose file is encrypted. Configs are never decrypted."""
        self._files = files
        self._environment = environment
        self._problems = problems
        self._known: dict[str, bytes | None] = {}
        self._bytes_left = MAX_TOTAL_BYTES
        self._may_be_empty = may_be_empty

    def of(self, section: str, key: str, item: FileObjectDocument) -> bytes:
        """Return the content of a config or secret. `section` is `configs` or `secrets`.

        Returns b"" after an error, and for objects that are external or provided by a driver.
        """
        if item.external or item.driver:
            return b""
        path = f"{section}.{key}"
        data = self._content(path, item)
        if data is None:
            return b""
        limit = MAX_FILE_BYTES if self._note_encrypted(section, key, item, data) else _LIMITS[section]
        if not data and not self._may_be_empty:
            self._problems.error(
                "spec.file.empty",
                f"{path} is empty",
                path,
                "add content to the config or secret; it must have at least one byte",
            )
        if len(data) > limit:
            message = f"{path} is {len(data)} bytes; the limit is {limit}"
            self._problems.error("spec.file.too_large", message, path, "use a volume for larger data")
        self._bytes_left -= len(data)
        if self._bytes_left < 0:
            message = f"the total size of the stack's configs and secrets exceeds {MAX_TOTAL_BYTES} bytes"
            self._problems.error("spec.limit.files", message, path, "use volumes for larger data")
            return b""
        return data

    def is_missing(self, item: FileObjectDocument) -> bool:
        """Return True if the file of a config or secret doesn't exist."""
        try:
            if item.file:
                self._read(item.file)
        except StackdError as error:
            return error.code == "spec.file.missing"
        return False

    def _note_encrypted(self, section: str, key: str, item: FileObjectDocument, data: bytes) -> bool:
        """Remember a SOPS-encrypted file. Return True if it is that of a secret, and so is decrypted later."""
        if not item.file or not is_encrypted(data):
            return False
        if section == "secrets":
            self.encrypted[key] = item.file
            return True
        self.encrypted_configs.append(key)
        return False

    def _content(self, path: str, item: FileObjectDocument) -> bytes | None:
        if item.content is not None:
            return item.content.encode()
        if item.environment:
            return self._variable(path, item.environment)
        return self._file(f"{path}.file", item.file)

    def _variable(self, path: str, name: str) -> bytes | None:
        value = self._environment.get(name)
        if value is None:
            message = f'{path}: the variable "{name}" is not set'
            self._problems.error(
                "spec.variable.required",
                message,
                f"{path}.environment",
                "set the variable in the environment that deploys the file",
                subject=name,
            )
            return None
        return value.encode(errors="surrogateescape")

    def _file(self, at: str, path: str) -> bytes | None:
        """Read the file of a config or secret, or report an error at the stack file key `at` and return None. A missing path is
        still added to the files to watch for changes, since it may be created later.
        """
        if not path:
            self._problems.key_error(
                "spec.file.unnamed",
                f"{at} does not specify a file",
                at,
                "set file: to the path of the file that holds the config or secret",
            )
            return None
        if path not in self._known:
            self._known[path] = None
            try:
                self._known[path] = self._read(path)
            except StackdError as error:
                self._problems.error(error.code, f"{at}: {error.message}", at, error.hint, subject=error.subject)
        return self._known[path]

    def _read(self, path: str) -> bytes:
        """Read the file of a config or secret. A `path` of the form `FILE#KEY` selects one value of a SOPS-encrypted file:
        unless a file has that literal name, all of FILE is returned, still encrypted.
        """
        self.read_paths.add(path)
        file, value = split_key(path)
        try:
            return self._files.read(path)
        except StackdError as error:
            if not value or error.code != "spec.file.missing":
                raise
        self.read_paths.add(file)
        data = self._files.read(file)
        if not is_encrypted(data):
            hint = f"remove the part after #, or encrypt the file: `stackd secret encrypt {file}`"
            raise StackdError(
                "spec.file.missing", f'file "{path}" not found, and "{file}" is not encrypted', hint=hint, subject=path
            )
        return data
