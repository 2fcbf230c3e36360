"""Reads a service's `ports`, in both short and long syntax."""

from __future__ import annotations

import re

from stackd.spec.document import Located, PortDocument
from stackd.spec.nodes import shortened
from stackd.spec.read import keys
from stackd.spec.stack import PublishMode
from stackd.spec.syntax import ports
from stackd.spec.yaml.value import Value

MAX_PORTS = 20_000
"""Maximum number of ports in one stack, with ranges expanded. A short range can name 65,535 ports."""


def read_ports(value: Value) -> tuple[Located[PortDocument], ...]:
    found: list[Located[PortDocument]] = []
    for item in value.distinct_items():
        if len(found) > MAX_PORTS:
            break  # over the limit, which the stack reader reports
        ports = (_long_port(item),) if item.is_mapping() else _short_port(item)
        found.extend(Located(item.path, port, item.node) for port in ports)
    return tuple(found)


def _short_port(value: Value) -> tuple[PortDocument, ...]:
    text = value.scalar_text()
    if text is None:
        value.expected("a port, such as 8080:80")
        return ()
    return value.checked(ports.ports, text, ())


def _long_port(value: Value) -> PortDocument:
    fields = value.fields(keys.PORT)
    if "target" not in fields:
        value.meaning_error("spec.port.bad", f"{value.path} has no target", "set target to the container port")
    return PortDocument(
        mode=fields.read("mode", lambda field: field.choice(PublishMode), ""),
        target=fields.read("target", lambda field: _one_port(field, 1), 0),
        published=fields.read("published", lambda field: _one_port(field, 0), 0),
        protocol=fields.read("protocol", lambda field: field.choice(ports.PROTOCOLS), ""),
        host_ip=fields.read("host_ip", lambda field: field.parsed(ports.host_address, ""), ""),
    )


def _one_port(value: Value, minimum: int) -> int:
    """Read a single port number. Ranges are only allowed in the short syntax."""
    text = value.scalar_text() or ""
    if re.fullmatch(r"[0-9]+-[0-9]+", text):
        hint = 'use the short syntax for ranges: "8080-8090:80-90"'
        value.error("spec.type", f"{value.path} must be a single port, not the range {shortened(text)}", hint)
        return minimum
    return value.integer(minimum, ports.LARGEST_PORT)
