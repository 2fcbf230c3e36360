"""Finds the `.stackd.yaml` settings that apply to a local directory, so that a stack file is loaded locally as it would be from
git.
"""

from __future__ import annotations

import os
from pathlib import Path

from stackd.gitops.settings.file import NO_SETTINGS, SETTINGS_FILE, DeployRules, SourceSettings
from stackd.gitops.settings.partial import load_valid_settings
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.defaults import ALONE
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.named_environment import NamedEnvironment

_STARTER_SETTINGS = SourceSettings(top=DeployRules(revert_group=ALONE))
"""The settings that `stackd new` wrote beside a stack up to 1.6. They must not hide those of a repository around them."""


def enclosing_source(folder: Path) -> tuple[Path, SourceSettings]:
    """Return the nearest directory that has a `.stackd.yaml`, searching from `folder` up to the root of its git checkout, and
    that file's valid settings. If there is none, return `folder` and the default settings.
    """
    folder = Path(os.path.abspath(folder))
    found = folder, NO_SETTINGS
    for root in (folder, *folder.parents):
        if os.path.isfile(root / SETTINGS_FILE):
            settings = load_valid_settings(DirectoryFiles(root))[0]
            found = root, settings
            if settings != _STARTER_SETTINGS:
                break
        if os.path.exists(root / ".git"):
            break
    return found


def encrypted_variables_file(folder: Path) -> str:
    """Return the path from `folder` to the file in which a user there most likely wants to set a variable.

    That is the own file of production, or else of the first environment, unless the repository has only a common one.
    """
    root, settings = enclosing_source(folder)
    common = VARIABLES_FILE + ENCRYPTED_SUFFIX
    if not settings.environments:
        return common
    name = next(iter(settings.environments))
    if "production" in settings.environments:
        name = "production"
    home = Path(os.path.abspath(folder))
    homes = [(root / rules.files[0]).parent for rules in settings.stacks.values() if rules.files]
    if len(homes) == 1:  # the only stack is meant, wherever the user is
        home = homes[0]
    own = home / (NamedEnvironment(name).variables_file + ENCRYPTED_SUFFIX)
    # An environment's values may also be in its version of an `env_file`, such as `app.production.env.enc`.
    env_files = sorted((*home.glob(f"*.{name}{ENCRYPTED_SUFFIX}"), *home.glob(f"*.{name}{common}")))
    # The common file comes last, because an environment's own files override it.
    for path in (own, *env_files, home / common):
        if os.path.isfile(path):
            return os.path.relpath(path, folder)
    return os.path.relpath(own, folder)
