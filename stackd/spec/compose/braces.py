"""Tells the Go templates that are meant for stackd from those of other programs, whose `{{` is text. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from difflib import get_close_matches

from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.spec import templating
from stackd.spec.document import ServiceDocument, StackDocument

_OWN_TEMPLATE = re.compile(r'\{\{[^{}]{0,200}(?:\.(?:Service|Node|Task)\b|\b(?:config|secret|variable)\s+["`]|["`]\{\{)')
"""Matches a Go template that is meant for stackd: it uses one of stackd's fields or functions, or escapes `{{`."""

_FIELD = re.compile(r"\{\{[-\s]{0,20}\.(\w{1,20}\.\w{1,20})|\{\{[-\s]{0,20}((?:Service|Node|Task)\.\w{1,20})")
_CALL = re.compile(r'\{\{[-\s]{0,20}(\w{1,20})\s+["`]')

_OWN_FIELDS = ("service.id", "service.name", "service.labels", "node.id", "node.hostname", "task.id", "task.name", "task.slot")

_SIMILARITY = 0.88
"""Lets one letter of `task.slot` or `secret` be wrong, and keeps `server.name` apart from `service.name`."""


def with_compose_braces(document: StackDocument) -> StackDocument:
    """Escape `{{` in the environment values that use nothing of stackd's, since Compose passes these on unchanged."""
    return _escaped(document, lambda text: not _OWN_TEMPLATE.search(text))


def with_foreign_braces(document: StackDocument) -> StackDocument:
    """Escape `{{` in the environment values that Swarm would refuse, unless they look like a misspelt placeholder."""
    return _escaped(document, lambda text: not (_OWN_TEMPLATE.search(text) or _is_misspelt(text) or _can_be_expanded(text)))


def _escaped(document: StackDocument, is_text: Callable[[str], bool]) -> StackDocument:
    def escape(service: ServiceDocument) -> ServiceDocument:
        foreign = {
            name: value.replace("{{", '{{"{{"}}')
            for name, value in service.environment.items()
            if value and "{{" in value and is_text(value)
        }
        return replace(service, environment=service.environment | foreign) if foreign else service

    return replace(document, services={name: escape(service) for name, service in document.services.items()})


def _is_misspelt(text: str) -> bool:
    fields = (found[1] or found[2] for found in _FIELD.finditer(text))
    if any(get_close_matches(field.lower(), _OWN_FIELDS, 1, _SIMILARITY) for field in fields):
        return True
    return any(get_close_matches(name.lower(), templating.FILE_FUNCTIONS, 1, _SIMILARITY) for name in _CALL.findall(text))


def _can_be_expanded(text: str) -> bool:
    try:
        templating.check_setting(text, files=True)
    except StackdError:
        return False
    return True
