"""Finds the credentials that a service lists without a value, and that nothing sets. Many programs then ask for none. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.spec.document import ServiceDocument, StackDocument
from stackd.spec.env.passwords import is_password_name
from stackd.spec.hazards import Hazard, accepting_line
from stackd.spec.nodes import shortened

LISTED_UNSET = "spec.variable.listed_unset"


def unset_credential_hazards(document: StackDocument) -> Iterator[Hazard]:
    """Yield a hazard for each such variable that `x-stackd.optional_variables` lacks. All have the same line as a choice."""
    accepted = document.extension.optional_variables or ()
    unset = [(service, name) for service in document.services.values() for name in _unset_credentials(service)]
    asked = [(service, name) for service, name in unset if name not in accepted]
    line = accepting_line("optional_variables", (*accepted, *(name for _, name in asked)))
    for service, name in asked:
        yield Hazard(
            code=LISTED_UNSET,
            subject=shortened(name),
            message=f'the variable "{shortened(name)}" looks like a credential, but is listed without a value and is not set',
            choices=("set it, as with `stackd secret edit .env.enc`", f"to leave it unset, {line}"),
            key=f"services.{service.name}.environment.{name}",
        )


def _unset_credentials(service: ServiceDocument) -> Iterator[str]:
    for name, value in service.environment.items():
        comes_from_file = bool(service.environment.get(f"{name}_FILE"))
        if value is None and is_password_name(name) and not comes_from_file:
            yield name
