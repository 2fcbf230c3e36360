"""Finds the signs of what a program writes beside its code: upload folders and SQLite files."""

from __future__ import annotations

import posixpath
import re
from pathlib import PurePosixPath

from stackd.gitops.layout.discovery import is_conventional
from stackd.launch.application import Application, Service, words
from stackd.launch.repository import contains, joined, relative
from stackd.spec.volumes.mount_targets import UPLOAD_FOLDERS

DATA_FOLDERS = UPLOAD_FOLDERS | {"data", "instance", "storage"}

SQLITE_FILE = re.compile(r"[\w./-]*\w\.(?:sqlite3?|db)(?![\w./-])")

_QUOTED_SQLITE_FILE = re.compile(
    r"""(?:["']|sqlite:///|file:|database: )([\w./-]*\w\.(?:sqlite3?|db))(?:["']|$)""", re.MULTILINE
)
_MODULE = re.compile(r"\w+(\.\w+){3,}")
_CODE = re.compile(r"\.(py|rb|php|[cm]?[jt]sx?|go|rs|java|jar|cs|exs?|html|vue|prisma)$")
_SETTINGS = re.compile(r"(^|/)(settings|config|base|production|database|db|app|main|server|index|schema)\.\w+$")
DATABASE_SERVERS = frozenset({"mariadb", "mongo", "mssql", "mysql", "pgvector", "postgis", "postgres", "postgresql"})
_CONFIGURATION = re.compile(r"\.(cfg|cnf|conf|ini|properties|sh|sql|toml)$|(^|/)(config|settings|resources)/[^/]+$|appsettings")
_DATA = re.compile(r"\.(json|xml|ya?ml)$")
_COMPOSE_FILE = re.compile(r"^services:", re.MULTILINE)
_MAX_FILES = 200


def is_code(path: str) -> bool:
    return bool(_CODE.search(path))


def has_code(application: Application, folder: str) -> bool:
    """Return True if a folder has committed source files."""
    return any(map(is_code, application.repository.files_in(folder)))


def has_database_server(application: Application) -> bool:
    return any(words(service.image.base) & DATABASE_SERVERS for service in application.services.values())


def likely_written(application: Application, service: Service, source: str, target: str) -> list[str]:
    """Return the paths in the container that a service probably writes through its mount of `source` at `target`."""
    repository = application.repository
    paths = [*repository.untracked, *repository.files_in(source), *_ignored_names(application, source)]
    folders = set()
    for path in paths:
        if not contains(source, path):
            continue
        parts = PurePosixPath(relative(path, source)).parts[:3]
        if (name := next((part for part in parts if part in DATA_FOLDERS), None)) and not parts[0].startswith("."):
            folders.add("/".join(parts[: parts.index(name) + 1]))
    stores = [other for other in application.services.values() if other.is_store]
    for stored in filter(None, (application.source_of(mount) for store in stores for mount in store.mounts)):
        folders.discard(relative(stored, source))
    found = {joined(target, folder) for folder in folders if not repository.has_content(joined(source, folder))}
    for other in application.services.values():
        for shown in filter(None, map(application.source_of, other.mounts)):
            if other.is_proxy and contains(source, shown) and not (repository.has_file(shown) or repository.has_content(shown)):
                found.add(joined(target, relative(shown, source)))
    found.update(path for path in sqlite_files(application, service, source, target) if contains(target, path))
    covered = [joined(mount.target) for mount in service.mounts if not contains(joined(mount.target), target)]
    return sorted(path for path in found if not any(contains(folder, path) for folder in covered))


def has_ignored_files(application: Application, folder: str) -> bool:
    """Return True if a folder has files that git lacks, or if a `.gitignore` expects some there."""
    repository = application.repository
    paths = (*repository.untracked, *_ignored_names(application, folder))
    return any(contains(folder, path) for path in paths) or repository.has_file(joined(folder, ".gitignore"))


def sqlite_files(application: Application, service: Service, source: str, target: str) -> list[str]:
    """Return the likely paths of a service's SQLite files, if the repository's folder `source` is at `target`."""
    repository = application.repository
    workdir = service.document.working_dir or service.image.workdir
    found = set()
    for value in filter(None, (service.image.variables | service.document.environment).values()):
        if path := sqlite_path(value):
            found.add(joined(workdir, path))
    for path in (*repository.untracked, *without_tests(application, source)):
        if contains(source, path) and SQLITE_FILE.fullmatch(path) and not path.endswith("Thumbs.db"):
            found.add(joined(target, relative(path, source)))
    return sorted(found) or configured_sqlite_files(application, source, target)


def configured_sqlite_files(application: Application, source: str, target: str) -> list[str]:
    """Return the SQLite files that a program's settings name, unless they are only a fallback for a database server."""
    found = set()
    has_server = has_database_server(application)
    for text in settings_in(application, source):
        if "sqlite" not in text.lower() or (has_server and words(text) & DATABASE_SERVERS):
            continue
        for line in text.splitlines():
            if not (has_server and re.search("env|default|config", line, re.IGNORECASE)):
                found |= {joined(target, name) for name in _QUOTED_SQLITE_FILE.findall(line) if not _MODULE.fullmatch(name)}
    return sorted(found)


def settings_in(application: Application, folder: str) -> list[str]:
    """Return the text of the files in which programs usually have their settings, without comments."""
    paths = list(filter(_SETTINGS.search, without_tests(application, folder)))[:_MAX_FILES]
    return [re.sub(r"(?m)^[ \t]*(#|//).*", "", application.repository.text(path)) for path in paths]


def settings_files(application: Application) -> list[str]:
    """Return the committed settings and scripts that reach any service, through its build or a mount."""
    return _reaching_services(application, _SETTINGS, _CONFIGURATION)[:_MAX_FILES]


def program_files(application: Application) -> list[str]:
    """Return the settings files, and then the code and data files that reach any service. Compose files aren't among those."""
    others = [path for path in _reaching_services(application, _CODE, _DATA) if not is_conventional(path)]
    others = [path for path in others[:_MAX_FILES] if not _COMPOSE_FILE.search(application.repository.text(path))]
    return list(dict.fromkeys((*settings_files(application), *others)))


def _reaching_services(application: Application, *kinds: re.Pattern[str]) -> list[str]:
    """Return the mounted files, and those of these `kinds` in the builds and mounted folders. The outermost come first."""
    folders = {build.context for build in application.builds}
    for service in application.services.values():
        folders.update(source for mount in service.mounts if (source := application.source_of(mount)) is not None)
    paths = set(filter(application.repository.has_file, folders))
    for folder in folders:
        files = (path for path in without_tests(application, folder) if not path.startswith("."))
        paths.update(path for path in files if any(kind.search(path) for kind in kinds))
    return sorted(paths, key=lambda path: (path.count("/"), path))


def without_tests(application: Application, folder: str) -> list[str]:
    return [path for path in application.repository.files_in(folder) if not words(path) & {"test", "tests", "fixtures"}]


def sqlite_path(value: str) -> str | None:
    """Return the file that a variable's value names, as in `sqlite:///app.db` or `file:./app.db`."""
    found = SQLITE_FILE.match(re.sub(r"^(jdbc:)?(sqlite[\w+]*:(///?)?|file:|Data Source=)", "", value))
    return found[0] if found else None


def _ignored_names(application: Application, folder: str) -> list[str]:
    """Return the paths that `.gitignore` lists, since a fresh clone has no other trace of them."""
    names = []
    for place in {"", folder}:
        text = application.repository.text(posixpath.join(place, ".gitignore"))
        names += [joined(place, name) for name in re.findall(r"(?m)^/?(\w[\w/-]*?)[/*]* *\r?$", text)]
    return [name for name in names if posixpath.basename(name) != "instance"]  # every Python template lists it
