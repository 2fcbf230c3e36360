"""Switches a host from a pip installation to the Debian package, whose postinst script runs this module.

Both keep their data and options in the same places. Only the files that take precedence over the package's have to change: the
units in /etc/systemd/system, and the command in /usr/local/bin. Each replaced file is kept, with a name that ends in
`.dpkg-old`.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

from stackd.cli.commands.host.systemd import ServiceManager
from stackd.cli.commands.host.unit_file import PACKAGED_PROGRAM, PACKAGED_UNIT, UNIT, shutdown_unit_text, unit_text
from stackd.util.files import write_atomic

_PROGRAM = re.compile(
    r"""^(Exec(?:Start|Stop)=)
        (?: (?:/usr/bin/env\ |\S*/)stackd | "[^"]*/stackd" | (?:\S+|"[^"]*")(?:\ -P)?\ -m\ stackd\.cli )
        (?=\ (?:daemon|service-unit)\b)""",
    re.MULTILINE | re.VERBOSE,
)
"""Matches the command that starts a stackd installation in a unit, in each form that `service-unit install` writes."""


def migrate(root: Path) -> Iterator[str]:
    """Switch the system under `root` from a pip installation of stackd to the Debian package, and yield a message for each
    change. Running it again changes nothing.
    """
    manager = ServiceManager.for_system(root)
    for unit in (manager.unit, manager.shutdown_unit):
        for path in (unit, *sorted(unit.parent.glob(f"{unit.name}.d/*.conf"))):
            yield from _migrate_unit_file(path, is_drop_in=path != unit)
    if not manager.unit.exists():  # `systemctl enable` linked to the file that is gone now
        for link in (wants / UNIT for wants in manager.unit.parent.glob("*.wants")):
            if link.is_symlink() and link.readlink() == Path("/etc/systemd/system", UNIT):
                link.unlink()
                link.symlink_to(PACKAGED_UNIT)
    yield from _migrate_command(root / "usr/local/bin/stackd")


def _migrate_unit_file(path: Path, *, is_drop_in: bool) -> Iterator[str]:
    """Remove a systemd unit that `stackd service-unit install` wrote, so that the Debian package's unit applies. If the
    administrator has edited the file, keep it and change only the path of the executable.
    """
    if path.is_symlink() or not path.is_file():  # a link masks the unit, or leads to a file that is managed elsewhere
        return
    old = path.read_text("utf-8", "surrogateescape")
    new = _PROGRAM.sub(rf"\1{PACKAGED_PROGRAM}", old)
    if new == old:
        return
    backup = shutil.copy2(path, f"{path}.dpkg-old")
    generated = _settings(unit_text([PACKAGED_PROGRAM]) + shutdown_unit_text([PACKAGED_PROGRAM]))
    if not is_drop_in and _settings(new) <= generated:
        path.unlink()
        yield f"the Debian package's systemd unit replaces {path}, which was saved as {backup}."
        return
    write_atomic(path, new.encode("utf-8", "surrogateescape"), mode=path.stat().st_mode & 0o777)
    yield f"{path} has your own settings, so it was kept, and changed to run {PACKAGED_PROGRAM}."
    if not is_drop_in:
        yield (
            f"{path.name} gets no updates from the Debian package, such as stopping tasks cleanly at shutdown. "
            f"Move daemon options to /etc/default/stackd and other settings to `systemctl edit {path.name}`, "
            f"then delete {path}."
        )


def _settings(unit: str) -> set[str]:
    return {line for line in map(str.strip, unit.splitlines()) if line and not line.startswith(("#", ";"))}


def _migrate_command(command: Path) -> Iterator[str]:
    """Replace the `stackd` command that pip installed with a symlink to the Debian package's, because running shells and
    scripts remember the old path.
    """
    if command.is_symlink() and command.readlink() == Path(PACKAGED_PROGRAM):
        return
    if command.is_symlink() or command.exists():
        backup = command.replace(f"{command}.dpkg-old")
        command.symlink_to(PACKAGED_PROGRAM)
        yield f"{command} now runs the Debian package's stackd. The previous file was saved as {backup}."


if __name__ == "__main__":
    for message in migrate(Path("/")):
        print(f"stackd: {message}")
