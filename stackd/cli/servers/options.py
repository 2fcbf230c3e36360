"""The options of the commands that can install stackd on a server."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import click

package_option = click.option(
    "--package",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Install this file from `make deb`, if this computer is offline (default: assemble the package here).",
)
_INSTALL = click.option("--install", is_flag=True, help="Install what the server lacks without asking. Scripts need this.")


class InstallOptions(NamedTuple):
    is_agreed: bool = False
    package: Path | None = None


def install_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add --install and --package to a command, which receives them as `install`. They need its --server, if it has one."""

    @functools.wraps(command)
    def run(*arguments: Any, install: bool, package: Path | None, **given: Any) -> None:
        if (install or package) and given.get("server") == "":
            raise click.UsageError("--install and --package require --server")
        command(*arguments, install=InstallOptions(install, package), **given)

    return _INSTALL(package_option(run))
