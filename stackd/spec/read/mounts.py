"""Reads a service's `volumes`, `configs` and `secrets`, in both short and long syntax."""

from __future__ import annotations

import re

from stackd.spec.document import BindDocument, Located, MountDocument, ReferenceDocument, TmpfsDocument, VolumeOptionsDocument
from stackd.spec.hazards import Hazard
from stackd.spec.nodes import Scalar, shortened
from stackd.spec.read import keys
from stackd.spec.stack import MountType
from stackd.spec.syntax import mounts, shorthand
from stackd.spec.syntax.amounts import number_or_text
from stackd.spec.yaml.scalars import resolve
from stackd.spec.yaml.value import Fields, Value

_LARGEST_MODE = 0o7777
_DECIMAL = "spec.mode.decimal"
_LOOKS_OCTAL = re.compile(r"[1-7][0-7]{2,3}")


def read_mounts(value: Value) -> tuple[Located[MountDocument], ...]:
    found = [(item, _long_mount(item) if item.is_mapping() else _short_mount(item)) for item in value.items()]
    return tuple(Located(item.path, mount, item.node) for item, mount in found if mount is not None)


def _short_mount(value: Value) -> MountDocument | None:
    short = value.parsed(mounts.short_mount, None)
    if short is None:
        return None
    for option in short.without_effect:
        value.warning("spec.value.ignored", f'{value.path}: the volume option "{option}" has no effect', "remove it")
    for option in short.unknown:
        hint = "use ro, rw or nocopy"
        value.meaning_error("spec.mount.bad", f'{value.path} has an unknown option "{shortened(option)}"', hint)
    _check_options(value, short.mount)
    value.check_meaning(mounts.mount_target, short.mount.target)
    return short.mount


def _long_mount(value: Value) -> MountDocument | None:
    """Read a mount in long syntax. Return None if it has no `type`."""
    fields = value.fields(keys.MOUNT)
    if "type" not in fields:
        value.error("spec.mount.bad", f"{value.path} has no type", "the long volume syntax needs type, source and target")
        return None
    kind = fields["type"].choice(MountType)
    if not kind and fields["type"].is_text():
        value.meaning_error(
            "spec.mount.bad", f"the type of {value.path} is empty", "the long volume syntax needs type, source and target"
        )
    mount = MountDocument(
        type=kind,
        source=fields.read("source", Value.text, ""),
        target=fields.read("target", lambda field: field.sound_text(mounts.mount_target), ""),
        read_only=fields.read("read_only", Value.boolean, False),
        consistency=fields.read("consistency", Value.text, ""),
        bind=fields.read("bind", _bind, None),
        volume=fields.read("volume", _volume, None),
        tmpfs=fields.read("tmpfs", _tmpfs, None),
    )
    if mount.consistency:
        fields["consistency"].warning("spec.value.ignored", f"{value.path}: consistency has no effect", "remove it")
    _check_long(value, fields, mount)
    return mount


def _bind(value: Value) -> BindDocument:
    fields = value.fields(keys.MOUNT_BIND)
    return BindDocument(
        propagation=fields.read("propagation", lambda field: field.choice(mounts.PROPAGATION), ""),
        create_host_path=fields.read("create_host_path", Value.boolean, False),
    )


def _volume(value: Value) -> VolumeOptionsDocument:
    fields = value.fields(keys.MOUNT_VOLUME)
    return VolumeOptionsDocument(
        nocopy=fields.read("nocopy", Value.boolean, False),
        subpath=fields.read("subpath", lambda field: field.sound_text(shorthand.inner_path), ""),
    )


def _tmpfs(value: Value) -> TmpfsDocument:
    fields = value.fields(keys.MOUNT_TMPFS)
    return TmpfsDocument(
        size=fields.read("size", lambda field: number_or_text(field, shorthand.byte_size, 0), 0),
        mode=fields.read("mode", permissions, 0),
    )


def _check_long(value: Value, fields: Fields, mount: MountDocument) -> None:
    if not mount.target:
        value.meaning_error(
            "spec.mount.bad", f"{value.path} has no target", "the long volume syntax needs type, source and target"
        )
    if mount.type == MountType.BIND and not mount.source:
        value.error("spec.mount.bad", f"{value.path}: a bind mount requires a source", "set source to a path on the host")
    if mount.type == MountType.TMPFS and mount.source:
        value.meaning_error("spec.mount.options", f"{value.path}: a tmpfs mount cannot have a source", "remove source")
    if mount.type in (MountType.CLUSTER, MountType.IMAGE, MountType.NPIPE) and not mount.source:
        value.meaning_error("spec.mount.bad", f"{value.path}: a mount of type {mount.type} requires a source", None)
    _check_options(value, mount)


def _check_options(value: Value, mount: MountDocument) -> None:
    """Check that a mount's options match its type. A Windows named pipe takes the options of a bind mount."""
    if mount.type == MountType.BIND and mounts.is_windows_path(mount.source):
        hint = "use a Linux path: tasks run on Linux"
        value.meaning_error("spec.mount.bad", f'{value.path}: "{shortened(mount.source)}" is a Windows path', hint)
    own = MountType.BIND if mount.type == MountType.NPIPE else mount.type
    for section in (MountType.BIND, MountType.VOLUME, MountType.TMPFS):
        if getattr(mount, section) is not None and section != own and mount.type:
            message = f"{value.path}: {section} options are incompatible with type {mount.type}"
            value.meaning_error("spec.mount.options", message, "remove these options, or change the mount type")


def read_references(value: Value) -> tuple[Located[ReferenceDocument], ...]:
    """Read a service's references to configs or secrets."""
    return tuple(Located(item.path, _reference(item), item.node) for item in value.items())


def _reference(value: Value) -> ReferenceDocument:
    """Read a service's reference to one config or secret. The reference's `source` is "" if it is invalid."""
    if not value.is_mapping():
        return ReferenceDocument(source=value.filled_text())
    fields = value.fields(keys.FILE_REFERENCE)
    if "source" not in fields:
        value.meaning_error(
            "spec.reference.bad", f"{value.path} has no source", "set source to the name of a top-level config or secret"
        )
    return ReferenceDocument(
        source=fields.read("source", Value.filled_text, ""),
        target=fields.read("target", Value.text, ""),
        uid=fields.read("uid", _owner, ""),
        gid=fields.read("gid", _owner, ""),
        mode=fields.read("mode", permissions, None),
    )


def _owner(value: Value) -> str:
    text = value.text()
    if text and not (text.isascii() and text.isdecimal() and len(text) <= 10):
        value.meaning_error("spec.value.form", f'{value.path} must be a numeric user or group ID, not "{text}"')
    return text


def permissions(value: Value) -> int:
    """Read a file mode. A string such as "0440" is parsed like a YAML number, so that quoting does not change the value."""
    node = value.node
    if isinstance(node, Scalar) and isinstance(node.value, str):
        number = resolve(node.value)
        if isinstance(number, int) and 0 <= number <= _LARGEST_MODE:
            return int(number)
        value.error("spec.value.form", f'{value.path} must be a file mode such as 0440, not "{shortened(node.value)}"')
        return 0
    mode = value.integer(0, _LARGEST_MODE)
    if isinstance(node, Scalar) and _LOOKS_OCTAL.fullmatch(node.written):
        message = f"{value.path}: {node.written} is a decimal number, which is mode 0{mode:o}"
        value.warning(_DECIMAL, message, f"did you mean 0{node.written}?", subject=node.written)
        if not _is_usual_mode(mode):
            choices = (f"write 0{node.written}", f"write 0{mode:o} if that is meant")
            hazard = Hazard(code=_DECIMAL, subject=node.written, message=message, choices=choices, key=value.path)
            value.problems.hazards.append(hazard)
    return mode


def _is_usual_mode(mode: int) -> bool:
    """Return True for a mode such as 0644, which JSON files write as 420: nobody may do more than the owner, or only write."""
    owner, group, others = mode >> 6, mode >> 3 & 7, mode & 7
    is_ordered = group | owner == owner and others | group == group
    return is_ordered and {owner, group, others} <= {0, 4, 5, 6, 7}
