"""Reads the top-level `networks`, `volumes`, `configs` and `secrets` sections."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable

from stackd.base.errors import StackdError
from stackd.spec.document import FileObjectDocument, IpamDocument, NetworkDocument, PoolDocument, VolumeDocument
from stackd.spec.read import keys
from stackd.spec.read.extension import check_object_extension
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.mounts import LOCAL_DRIVER
from stackd.spec.syntax.shorthand import address
from stackd.spec.yaml.value import EXTENSION, Fields, Keys, Value

Check = Callable[[str], str]

_UNKNOWN = FileObjectDocument(external=True)


def read_networks(value: Value) -> dict[str, NetworkDocument]:
    return {name: _network(name, item) for name, item in _named(value).items()}


def read_volumes(value: Value) -> dict[str, VolumeDocument]:
    return {name: _volume(name, item) for name, item in _named(value).items()}


def read_configs(value: Value) -> dict[str, FileObjectDocument]:
    return _file_objects(value, keys.CONFIG)


def read_secrets(value: Value) -> dict[str, FileObjectDocument]:
    return _file_objects(value, keys.SECRET)


def _file_objects(section: Value, known: Keys) -> dict[str, FileObjectDocument]:
    """Read a stack file's top-level `configs` or `secrets` section. A definition that is not a mapping is reported, then
    treated as `external` to avoid follow-up errors.
    """
    found = {name: (item, _file_object(name, item, known)) for name, item in _named(section).items()}
    return {name: document if item.is_mapping() else _UNKNOWN for name, (item, document) in found.items()}


def _named(section: Value) -> dict[str, Value]:
    """Return the definitions in a stack file's `networks`, `volumes`, `configs` or `secrets` section by name, and report
    invalid names. The section may be empty.
    """
    if section.is_empty():
        return {}
    entries = section.entries()
    for name, value in entries.items():
        check_name(value, shorthand.object_name, name)
    return entries


def check_name(value: Value, check: Check, name: str) -> None:
    """Report an error if `check` rejects `name`, the key of a service, network, volume, config or secret. If it has characters
    that Compose never allows, the file counts as malformed, so that it cannot even be printed.
    """
    try:
        check(name)
    except StackdError as error:
        report = value.key_meaning_error if shorthand.is_key(name) else value.key_error
        report(error.code, error.message, error.hint)


def _network(key: str, value: Value) -> NetworkDocument:
    if value.is_empty():
        return NetworkDocument()
    fields = value.fields(keys.NETWORK)
    name, external = _identity("network", key, value, fields)
    if external:
        _warn_beside_external(value, fields, ("driver", "driver_opts", "ipam", "internal", "attachable", "labels"))
    _check_extension(fields)
    return NetworkDocument(
        name=name,
        driver=fields.read("driver", Value.text, ""),
        driver_opts=fields.read("driver_opts", Value.options, {}),
        ipam=fields.read("ipam", _ipam, IpamDocument()),
        external=external,
        internal=fields.read("internal", Value.boolean, False),
        attachable=fields.read("attachable", Value.boolean, False),
        enable_ipv6=fields.read("enable_ipv6", Value.boolean, False),
        labels=fields.read("labels", Value.labels, {}),
        extras=fields.extras(),
    )


def _ipam(value: Value) -> IpamDocument:
    fields = value.fields(keys.IPAM)
    return IpamDocument(
        driver=fields.read("driver", Value.text, ""),
        config=fields.read("config", lambda section: tuple(_pool(item) for item in section.items()), ()),
    )


def _pool(value: Value) -> PoolDocument:
    fields = value.fields(keys.POOL)
    return PoolDocument(
        subnet=fields.read("subnet", lambda field: field.sound_text(_subnet), ""),
        gateway=fields.read("gateway", lambda field: field.sound_text(address), ""),
        ip_range=fields.read("ip_range", lambda field: field.sound_text(_subnet), ""),
        aux_addresses=fields.read("aux_addresses", _named_addresses, {}),
    )


def _named_addresses(value: Value) -> dict[str, str]:
    return {name: item.sound_text(address) for name, item in value.entries().items()}


def _subnet(text: str) -> str:
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError as exc:
        raise StackdError(
            "spec.address.bad", f'"{text[:60]}" is not a valid subnet', hint="use CIDR notation, such as 10.1.0.0/16"
        ) from exc
    return text


def _volume(key: str, value: Value) -> VolumeDocument:
    if value.is_empty():
        return VolumeDocument()
    fields = value.fields(keys.VOLUME)
    driver = fields.read("driver", Value.text, "")
    name, external = _identity("volume", key, value, fields, driver)
    _check_extension(fields)
    volume = VolumeDocument(
        name=name,
        driver=driver,
        driver_opts=fields.read("driver_opts", Value.options, {}),
        external=external,
        labels=fields.read("labels", Value.labels, {}),
        extras=fields.extras(),
    )
    for setting in ("driver", "driver_opts", "labels"):
        if external and getattr(volume, setting):
            message = f"{value.path} is external, so {setting} cannot be set"
            fields[setting].key_error("spec.external.conflict", message, f"remove either {setting} or external")
    return volume


def _file_object(key: str, value: Value, known: Keys) -> FileObjectDocument:
    """Read a config or secret. Its content comes from a file, inline text, a variable or a driver."""
    kind = "secret" if known is keys.SECRET else "config"
    fields = value.fields(known)
    name, external = _identity(kind, key, value, fields)
    found = FileObjectDocument(
        name=name,
        file=fields.read("file", Value.text, ""),
        content=fields.read("content", Value.text, None),
        environment=fields.read("environment", Value.text, ""),
        external=external,
        labels=fields.read("labels", Value.labels, {}),
        driver=fields.read("driver", Value.text, ""),
        driver_opts=fields.read("driver_opts", Value.options, {}),
        template_driver=fields.read("template_driver", Value.text, ""),
        extras=fields.extras(),
    )
    _check_extension(fields)
    if value.is_mapping():
        _check_content(kind, value, fields, found)
    return found


def _check_content(kind: str, value: Value, fields: Fields, found: FileObjectDocument) -> None:
    """Check that exactly one key specifies the content of a config or secret."""
    present = [name for name in ("external", "driver", "file", "content", "environment") if name in fields]
    if "external" in present and not found.external:
        present.remove("external")
    if not present:
        message = f"{value.path} does not specify the content of the {kind}"
        value.key_meaning_error(
            "spec.file.unnamed", message, "add file: with the path of the file that holds the config or secret"
        )
    if found.external:
        _warn_beside_external(value, fields, present[1:])
    elif len(present) > 1:
        message = f"{value.path} cannot have both {present[0]} and {present[1]}"
        fields[present[1]].key_error("spec.file.conflict", message, f"keep only one of {', '.join(present)}")


def _identity(kind: str, key: str, value: Value, fields: Fields, driver: str = "") -> tuple[str, bool]:
    """Read the `name` and `external` keys of a network, volume, config or secret. Return its cluster-wide name ("" for the
    default, STACK_KEY) and whether it is external.
    """
    external, old_name = _external(kind, fields["external"]) if "external" in fields else (False, "")
    check = shorthand.volume_name if kind == "volume" else shorthand.object_name
    if kind == "volume" and (external or driver not in ("", LOCAL_DRIVER)):  # an external volume may be a plugin's
        check = shorthand.plugin_volume_name
    name = fields.read("name", lambda field: field.sound_text(check), "")
    if old_name and name:
        message = f"{value.path} has both name and external.name"
        fields["name"].key_error("spec.external.conflict", message, "remove external.name")
    return name or old_name or (key if external else ""), external


def _external(kind: str, value: Value) -> tuple[bool, str]:
    """Read `external`, either a boolean or the legacy mapping with a name."""
    if not value.is_mapping():
        return value.boolean(), ""
    fields = value.fields(keys.EXTERNAL)
    check = shorthand.plugin_volume_name if kind == "volume" else shorthand.object_name
    return True, fields.read("name", lambda field: field.sound_text(check), "")


def _warn_beside_external(value: Value, fields: Fields, names: Iterable[str]) -> None:
    for name in names:
        if name in fields:
            message = f"{fields[name].path} has no effect: {value.path} is external, so the stack does not create it"
            fields[name].key_warning("spec.key.ignored", message, f"remove either {name} or external")


def _check_extension(fields: Fields) -> None:
    if EXTENSION in fields:
        check_object_extension(fields[EXTENSION])
