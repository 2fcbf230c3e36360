"""Finds the `.stackd.yaml` that applies to a local directory, so that a stack file means the same as in its source."""

from __future__ import annotations

import os
from pathlib import Path

from stackd.gitops.directory import DirectoryFiles
from stackd.gitops.settings import NO_SETTINGS, SETTINGS_FILE, SourceSettings, load_settings


def enclosing_source(folder: Path) -> tuple[Path, SourceSettings]:
    """Return the nearest directory at or above `folder`, within its checkout, that has `.stackd.yaml`, and those settings.
    Without one, return `folder` and the defaults.
    """
    folder = Path(os.path.abspath(folder))
    for root in (folder, *folder.parents):
        if os.path.isfile(root / SETTINGS_FILE):
            return root, load_settings(DirectoryFiles(root))[0]
        if os.path.exists(root / ".git"):
            break
    return folder, NO_SETTINGS
