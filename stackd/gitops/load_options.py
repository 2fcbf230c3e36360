"""Applies a source's settings to the loading of one stack file, alike in the cluster and in commands such as `stackd
validate`.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable

from stackd.gitops.discovery import StackFile
from stackd.gitops.not_stacks import declared_name
from stackd.gitops.settings import SETTINGS_FILE, SourceSettings
from stackd.spec.load_context import FileText


def env_file_format(settings: SourceSettings, file: StackFile, text: bytes) -> str:
    """Return the syntax of env files that `settings` choose for the stack in `file`, whose content is `text`."""
    depends_on_name = not file.is_renamed and any(rules.env_file_format for rules in settings.stacks.values())
    name = (declared_name(text) if depends_on_name else "") or file.name
    return settings.rules_for(name, file.path).env_file_format


def override_texts(file: StackFile, read: Callable[[str], bytes]) -> tuple[FileText, ...]:
    """Return the files to merge into a stack file: its override file, and its name from the settings. `read` takes a
    file name.
    """
    texts = [FileText(read(posixpath.basename(path)), path) for path in file.overrides]
    return (*texts, FileText(f'name: "{file.name}"'.encode(), SETTINGS_FILE)) if file.is_renamed else tuple(texts)
