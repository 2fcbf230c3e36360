"""Reads CPU, memory and GPU settings, in `deploy.resources` and in the service-level keys of Compose such as `mem_limit`."""

from __future__ import annotations

from stackd.spec.document import DeviceRequestDocument
from stackd.spec.nodes import Scalar
from stackd.spec.read import keys
from stackd.spec.stack import ALL_DEVICES
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.amounts import number_or_text, written
from stackd.spec.yaml.value import Value

_MIN_NANO_CPUS = 1_000_000
_MIN_MEMORY_BYTES = 4 * 1024 * 1024


def read_cpus(value: Value) -> str:
    """Validate a `cpus` value and return it as written."""
    text = written(value, shorthand.nano_cpus)
    if 0 < shorthand.parse_or_default(shorthand.nano_cpus, text, 0) < _MIN_NANO_CPUS:
        value.meaning_error("spec.resources.too_small", f"{value.path} must be at least 0.001", "omit cpus for no limit")
    return text


def read_memory(value: Value) -> int:
    amount = number_or_text(value, shorthand.byte_size, 0)
    if 0 < amount < _MIN_MEMORY_BYTES:
        value.meaning_error("spec.resources.too_small", f"{value.path} must be at least 4M", "did you forget the unit?")
    return amount


def read_swap_limit(value: Value) -> int:
    """Read `memswap_limit`, the limit for memory and swap together. -1 is unlimited."""
    return -1 if isinstance(value.node, Scalar) and value.node.value in (-1, "-1") else read_memory(value)


def read_gpus(value: Value) -> tuple[DeviceRequestDocument, ...]:
    """Read `gpus`: `all`, or a list of device requests."""
    if value.is_list():
        return tuple(map(_device_request, value.items()))
    value.choice(("all",), of_form=True)
    return (DeviceRequestDocument(count=ALL_DEVICES),)


def read_device_requests(value: Value) -> tuple[DeviceRequestDocument, ...]:
    """Read `deploy.resources.reservations.devices`."""
    requests = tuple(map(_device_request, value.items()))
    for item, request in zip(value.items(), requests, strict=True):
        if not request.capabilities:
            item.meaning_error("spec.device.bad", f"{item.path} has no capabilities", "add capabilities: [gpu]")
    return requests


def _device_request(value: Value) -> DeviceRequestDocument:
    fields = value.fields(keys.DEVICE_REQUEST)
    if "count" in fields and "device_ids" in fields:
        value.meaning_error(
            "spec.device.bad", f"{value.path} has both count and device_ids", "remove either count or device_ids"
        )
    return DeviceRequestDocument(
        capabilities=fields.read("capabilities", Value.texts, ()),
        driver=fields.read("driver", Value.text, ""),
        count=fields.read("count", _count, 0 if "device_ids" in fields else ALL_DEVICES),
        device_ids=fields.read("device_ids", Value.texts, ()),
        options=fields.read("options", Value.labels, {}),
    )


def _count(value: Value) -> int:
    return ALL_DEVICES if value.is_text() and value.text().lower() == "all" else value.integer(ALL_DEVICES)
