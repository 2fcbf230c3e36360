"""The applications and their commits, as files and steps. Pure, apart from reading their definitions."""

from pathlib import Path
from typing import NamedTuple

import yaml

_FOLDER = Path(__file__).parent

REVERT = "revert"
UPGRADE = "upgrade"

GOOD = "good"
BROKEN = "broken"
HARMFUL = "harmful"


class Commit(NamedTuple):
    """An entry of commits.yaml."""

    compose: dict | None = None
    append: dict[str, str] | None = None
    shows: str = ""
    kind: str = GOOD
    stays_up: bool = False
    drops: list[str] | None = None


class Application(NamedTuple):
    """An entry of applications.yaml."""

    compose: dict
    url: str
    commits: list[str]
    settings: dict | None = None
    nodes: int = 1

    @property
    def is_launched(self):
        return self.settings is None


class Step(NamedTuple):
    """One push. `files` are all that the history has by then, apart from those that `stackd launch` writes."""

    name: str
    files: dict[str, str]
    shows: str = ""
    kind: str = GOOD
    stays_up: bool = False
    drops: list[str] | None = None


def _read(file, kind):
    return {name: kind(**fields) for name, fields in yaml.safe_load((_FOLDER / file).read_text()).items()}


APPLICATIONS = _read("applications.yaml", Application)
COMMITS = _read("commits.yaml", Commit)

_FILES = {
    "Dockerfile": "FROM shop-base:1\nCOPY app.py settings.py /app/\n",
    "app.py": (_FOLDER / "program.py").read_text(),
    "settings.py": 'CODE = "one"\nLOAD_SECONDS = 3\nIS_BROKEN = False\n',
}


def first_files(application):
    files = _FILES | {"compose.yaml": yaml.safe_dump({"name": "shop", **application.compose})}
    if not application.is_launched:
        files[".stackd.yaml"] = yaml.safe_dump(application.settings)
    return files


def list_steps(application, chosen=COMMITS):
    """Return the pushes of an application's history: the commits that are `chosen`, and their reverts."""
    steps = []
    files = first_files(application)
    for name, following in zip(application.commits, [*application.commits[1:], None], strict=True):
        if name not in chosen:
            continue
        commit = COMMITS[name]
        changed = _change(files, commit)
        steps.append(Step(name, changed, commit.shows, commit.kind, commit.stays_up, commit.drops))
        if following == REVERT:
            steps.append(Step(f"{REVERT} of {name}", files, shows=_code_line(files)))
        else:
            files = changed
    return steps


def _change(files, commit):
    changed = dict(files)
    if commit.compose:
        changed["compose.yaml"] = yaml.safe_dump(_merge(yaml.safe_load(files["compose.yaml"]), commit.compose))
    for path, text in (commit.append or {}).items():
        changed[path] = f"{files.get(path, '')}{text}\n"
    return changed


def _merge(old, new):
    if not isinstance(old, dict) or not isinstance(new, dict):
        return new
    return old | {key: _merge(old.get(key), value) for key, value in new.items()}


def _code_line(files):
    """Return the line with which the program of these files names its code."""
    settings = {}
    exec(files["settings.py"], settings)
    return f"code {settings['CODE']}"
