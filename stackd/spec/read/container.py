"""Reads a service's container settings: health check, logging, ulimits, devices and extra hosts."""

from __future__ import annotations

import re

from stackd.spec.document import CredentialDocument, HealthcheckDocument, LoggingDocument, UlimitDocument
from stackd.spec.nodes import shortened
from stackd.spec.read import keys
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.amounts import duration
from stackd.spec.yaml.value import Value

CDI_DEVICE = re.compile(r"[a-zA-Z][\w.-]{0,252}/[a-zA-Z][\w.-]{0,62}=[a-zA-Z0-9][\w.:-]{0,252}", re.ASCII)
"""Matches the name of a device in the Container Device Interface, such as `nvidia.com/gpu=all`."""

_TEST_FORMS = ("CMD", "CMD-SHELL", "NONE")
_SHELL_OPERATORS = frozenset({"|", "||", "&&", ">", "2>&1"})
_LARGEST_LIMIT = 2**63 - 1


def read_healthcheck(value: Value) -> HealthcheckDocument:
    fields = value.fields(keys.HEALTHCHECK)
    return HealthcheckDocument(
        test=fields.read("test", _test, ()),
        timeout=fields.read("timeout", duration, None),
        interval=fields.read("interval", duration, None),
        retries=fields.read("retries", Value.integer, None),
        start_period=fields.read("start_period", duration, None),
        start_interval=fields.read("start_interval", duration, None),
        disable=fields.read("disable", Value.boolean, None),
    )


def _test(value: Value) -> tuple[str, ...]:
    """Read `healthcheck.test`. A string is a shell command; a list starts with CMD, CMD-SHELL or NONE."""
    if not value.is_list():
        text = value.text()
        if value.is_text() and not text:
            value.meaning_error("spec.value.form", f"{value.path} must not be empty")
        return ("CMD-SHELL", text)
    args = value.texts()
    if args and args[0] not in _TEST_FORMS:
        hint = f"start the list with one of {', '.join(_TEST_FORMS)}, or write a shell command as a string"
        value.meaning_error("spec.healthcheck.bad", f'{value.path} cannot start with "{args[0]}"', hint)
    if args and args[0] != "NONE" and len(args) == 1:
        value.meaning_error("spec.healthcheck.bad", f"{value.path} has no command after {args[0]}")
    _warn_of_split_command(value, args)
    return args


def _warn_of_split_command(value: Value, args: tuple[str, ...]) -> None:
    """Warn about a health check whose shell command is split into list items, so that a part of it never runs."""
    hint = 'write the whole command line as one item: ["CMD-SHELL", "COMMAND"]'
    if args[:1] == ("CMD-SHELL",) and len(args) > 2:
        message = f'{value.path}: CMD-SHELL runs only "{shortened(args[1])}" and ignores the remaining items'
        value.warning("spec.command.word", message, hint)
    elif args[:1] == ("CMD",) and (operator := next((word for word in args if word in _SHELL_OPERATORS), "")):
        value.warning("spec.command.word", f'{value.path}: CMD runs no shell, so "{operator}" is an ordinary argument', hint)


def read_logging(value: Value) -> LoggingDocument:
    fields = value.fields(keys.LOGGING)
    return LoggingDocument(
        driver=fields.read("driver", Value.text, ""),
        options=fields.read("options", Value.options, {}),
    )


def read_credentials(value: Value) -> CredentialDocument:
    fields = value.fields(keys.CREDENTIALS)
    return CredentialDocument(
        config=fields.read("config", Value.text, ""),
        file=fields.read("file", Value.text, ""),
        registry=fields.read("registry", Value.text, ""),
    )


def read_ulimits(value: Value) -> dict[str, UlimitDocument]:
    limits = value.entries()
    for name, limit in limits.items():
        if name not in shorthand.ULIMITS:
            hint = f"valid ulimits: {', '.join(sorted(shorthand.ULIMITS))}"
            message = f'{limit.path}: unknown ulimit "{name[:40]}"'
            limit.key_meaning_error("spec.ulimit.bad", message, hint)
    return {name: _ulimit(limit) for name, limit in limits.items()}


def _ulimit(value: Value) -> UlimitDocument:
    if not value.is_mapping():
        return UlimitDocument(single=value.integer(-1, _LARGEST_LIMIT))
    fields = value.fields(keys.ULIMIT)
    for name in ("soft", "hard"):
        if name not in fields:
            value.error(
                "spec.ulimit.bad", f"{value.path} has no {name} limit", "set both soft and hard, or use a single number"
            )
    return UlimitDocument(
        soft=fields.read("soft", lambda field: field.integer(-1, _LARGEST_LIMIT), 0),
        hard=fields.read("hard", lambda field: field.integer(-1, _LARGEST_LIMIT), 0),
    )


def read_hosts(value: Value) -> tuple[str, ...]:
    """Read `extra_hosts` as "NAME:ADDRESS" strings. A mapping is sorted, and a list keeps its order."""
    if value.is_mapping():
        hosts = value.entries().items()
        pairs = ((name, one) for name, given in hosts for one in (given.items() if given.is_list() else (given,)))
        return tuple(sorted(f"{name}:{address.scalar_text()}" for name, address in pairs if not address.is_empty()))
    return tuple(host for item in value.distinct_items() if (host := _host(item)))


def _host(value: Value) -> str:
    """Read `NAME:ADDRESS` or `NAME=ADDRESS`, with optional brackets around an IPv6 address. Return "" if invalid."""
    text = value.text()
    equals = text.partition("=")
    name, separator, address = equals if equals[1] else text.partition(":")
    if text and (not separator or not name or not address):
        value.meaning_error("spec.host.bad", f'{value.path}: "{text[:80]}" is not a valid host entry', "write NAME:ADDRESS")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    return f"{name}:{address}" if separator else ""


def read_devices(value: Value) -> tuple[str, ...]:
    """Read `devices` as `SOURCE[:TARGET[:rwm]]` strings or CDI names. The long syntax is converted to this form."""
    return tuple(_long_device(item) if item.is_mapping() else item.sound_text(_device) for item in value.distinct_items())


def _device(text: str) -> object:
    return CDI_DEVICE.fullmatch(text) or shorthand.device(text)


def _long_device(value: Value) -> str:
    fields = value.fields(keys.DEVICE)
    if "source" not in fields:
        value.error("spec.device.bad", f"{value.path} has no source", "set source to the device path on the node")
    source = fields.read("source", Value.text, "")
    target = fields.read("target", Value.text, "") or source
    if source == target and CDI_DEVICE.fullmatch(source):
        return source
    text = ":".join((source, target, fields.read("permissions", Value.text, "") or "rwm"))
    if source:
        value.check_meaning(shorthand.device, text)
    return text
