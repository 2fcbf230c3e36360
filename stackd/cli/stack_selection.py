"""The choice of stack files, apart from the options that express it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StackSelection:
    """The stack files selected with `-f`, and the related options that control how they are loaded."""

    paths: tuple[str, ...]
    name: str | None = None
    project_name: str | None = None
    project_directory: str | None = None
    env_files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    environment: str = ""
    suffix: str = ""
    dialect: str | None = None
