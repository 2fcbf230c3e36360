"""Finds the `.stackd.yaml` settings that apply to a local directory, so that a stack file is loaded locally as it would be from
git.
"""

from __future__ import annotations

import os
from pathlib import Path

from stackd.gitops.settings.file import NO_SETTINGS, SETTINGS_FILE, SourceSettings
from stackd.gitops.settings.partial import load_valid_settings
from stackd.gitops.trees.directory import DirectoryFiles


def enclosing_source(folder: Path) -> tuple[Path, SourceSettings]:
    """Return the nearest directory that has a `.stackd.yaml`, searching from `folder` up to the root of its git checkout, and
    that file's valid settings. If there is none, return `folder` and the default settings.
    """
    folder = Path(os.path.abspath(folder))
    for root in (folder, *folder.parents):
        if os.path.isfile(root / SETTINGS_FILE):
            return root, load_valid_settings(DirectoryFiles(root))[0]
        if os.path.exists(root / ".git"):
            break
    return folder, NO_SETTINGS
