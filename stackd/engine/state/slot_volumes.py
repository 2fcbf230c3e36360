"""Expands `{{.Task.Slot}}` in names, so that a volume for each replica is an ordinary volume (design/070)."""

from __future__ import annotations

import re

_FIELD = re.compile(r"\{\{\s*\.(Task\.Slot|Service\.Name)\s*\}\}")


def with_slot(template: str, service: str, slot: int) -> str:
    """Return the name that a template with the slot number has for one replica. Any other name is returned unchanged, and so is
    a template with fields that only the node can fill in.
    """
    if not slot or ".Task.Slot" not in template:
        return template
    name = _FIELD.sub(lambda field: str(slot) if field[1] == "Task.Slot" else service, template)
    return template if "{{" in name else name
