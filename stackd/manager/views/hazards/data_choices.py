"""The answers to the question about data in a container: a volume, or `disposable`. Each can be pasted. Pure."""

from __future__ import annotations

import json
import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator

from stackd.engine.state.model import Service
from stackd.engine.state.values.layers import DataFolder
from stackd.engine.state.volumes.outside_data import NEW_FOLDER
from stackd.spec.stack import Mount
from stackd.spec.volumes.mount_targets import is_database_file


def ways_to_keep(
    service: Service, folder: DataFolder, disposable: Iterable[str] = (), *, is_separate: bool = False
) -> tuple[str, str]:
    """Return the answers as lines of a stack file. `disposable` are the paths that the file lists already.

    With `is_separate`, the volume must be deployed before the change that has raised the question.
    """
    key = service.name.removeprefix(f"{service.stack}_")
    target = _volume_target(folder)
    volume = _volume_name(key, target)
    mount = f"`volumes: [{in_yaml(f'{volume}:{target}')}]` to {key} and `volumes: {{{volume}: {{}}}}` to the file"
    keep = f"to keep the data, add {mount}{_program_change(folder)}, and stackd copies it into the volume"
    if is_separate:
        keep += "; deploy that first, and this change once it runs"
    paths = ", ".join(map(in_yaml, (*disposable, *_disposable_paths(folder))))
    return keep, f"if it may be lost, set `x-stackd: {{volumes: {{disposable: [{paths}]}}}}`"


def commands_to_keep(service: Service, folder: DataFolder, *, is_from_source: bool) -> tuple[str, str]:
    """Return the answers as commands, which precede the one that has raised the question."""
    update = f"stackd service update {service.name}"
    if is_from_source:
        update += " --override"
    target = _volume_target(folder)
    field = f"target={target}"
    if "," in field or '"' in field:  # the option is a line of CSV
        field = '"' + field.replace('"', '""') + '"'
    mount = shlex.quote(f"type=volume,source={_volume_name(service.name, target)},{field}")
    keep = f"to keep the data, first run `{update} --mount-add {mount}`"
    if change := _program_change(folder):
        keep += f"{change} in the same command"
    options = " ".join(f"--disposable-add {shlex.quote(path)}" for path in _disposable_paths(folder))
    return f"{keep}, and stackd copies it into the volume", f"if it may be lost, first run `{update} {options}`"


def way_to_make_movable(folder: DataFolder) -> str:
    """Return the answer for a drain. A volume over the program's own folder would hide its later releases."""
    return f"to be able to move it, mount a named volume at {_volume_target(folder)}{_program_change(folder)}"


def ways_to_name_database(folder: DataFolder, added: Iterable[Mount], *, in_file: bool) -> Iterator[str]:
    """Yield an answer for each volume that the change adds, in case the program has moved its database there."""
    if not _is_beside_code(folder) or not is_database_file(folder.database):
        return
    for mount in added:
        path = posixpath.join(mount.target, posixpath.basename(folder.database))
        variable = f"DATABASE_FILE={path}"
        addition = f"environment: [{in_yaml(variable)}]" if in_file else f"--env-add {shlex.quote(variable)}"
        yield f"if the program now opens {path}, name that path in any variable, as with `{addition}`"


def _disposable_paths(folder: DataFolder) -> tuple[str, ...]:
    """Return the narrowest paths that cover a folder's data. A wider one would also give up what is written there later."""
    if folder.database and not folder.has_uploads:
        return folder.databases
    return (folder.path,)


def _is_beside_code(folder: DataFolder) -> bool:
    return folder.has_program and not folder.has_uploads


def _volume_target(folder: DataFolder) -> str:
    return NEW_FOLDER if _is_beside_code(folder) else folder.path


def _volume_name(service: str, target: str) -> str:
    return "-".join((service, *re.findall("[A-Za-z0-9]+", target)))


def _program_change(folder: DataFolder) -> str:
    if not _is_beside_code(folder):
        return ""
    if folder.other_databases or folder.database in ("", folder.path):
        return f", make the program keep its data in {NEW_FOLDER}"
    return f", make the program open {NEW_FOLDER}/{posixpath.basename(folder.database)}"


def in_yaml(text: str) -> str:
    """Return a string as an item of a flow sequence in a stack file."""
    if re.fullmatch(r"[\w./:=-]+", text):
        return text
    return json.dumps(text.replace("$", "$$"), ensure_ascii=False)
