"""Validates service and network specs, in the same way whether they come from a stack file, the CLI, gRPC or the Docker API.

Each function yields the invalid values that it finds, without side effects or exceptions. The cluster rejects such a value
unless the deployed object already has it (`engine/admit/policy/validation.py`). The ranges include everything that the stack
file parser accepts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.numbers import INT64_MAX, whole_number
from stackd.base.records import Record
from stackd.spec.canary_conflicts import canary_conflicts
from stackd.spec.compose.keys import MAC_ADDRESS
from stackd.spec.deploy import JOB_MODES
from stackd.spec.extension.mirror import SIZE_RULE, is_mirror_size
from stackd.spec.nodes import shortened
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.ready import ready_path
from stackd.spec.routing.validation import route_errors
from stackd.spec.stack import (
    ALL_DEVICES,
    HOST_NAMESPACES,
    REPLICAS_MAX,
    BackupSettings,
    DeviceRequest,
    FileRef,
    Mount,
    NetworkSpec,
    Port,
    Resources,
    Route,
    ServiceSettings,
    TaskSpec,
    Ulimit,
    UpdateConfig,
)
from stackd.spec.stack.canary import CANARY_TASKS_MAX, CANARY_TIME_MAX, CANARY_TIME_MIN, CanarySettings
from stackd.spec.stack.rehearsal import DEFAULT_TIMEOUT, TIMEOUT_RULE, is_valid_timeout
from stackd.spec.syntax import constraints
from stackd.spec.syntax.cron import parse_schedule
from stackd.spec.syntax.port_ranges import port_range
from stackd.spec.syntax.ports import LARGEST_PORT, PROTOCOLS
from stackd.spec.syntax.shorthand import TMPFS_OPTION

VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
VXLAN_LAST = (1 << 24) - 1
"""The largest VXLAN ID. The smallest is 1, because the routing mesh uses 0."""

RANGE = "spec.value.range"

_MODE_MAX = 2**32 - 1
"""The largest file mode in the Docker API."""

_RANGES: Mapping[tuple[type, str], tuple[int, int]] = {
    (CanarySettings, "tasks"): (1, CANARY_TASKS_MAX),
    (CanarySettings, "time_ns"): (CANARY_TIME_MIN, CANARY_TIME_MAX),
    (DeviceRequest, "count"): (ALL_DEVICES, INT64_MAX),
    (FileRef, "mode"): (0, _MODE_MAX),
    (Mount, "tmpfs_mode"): (0, _MODE_MAX),
    (Port, "published"): (0, LARGEST_PORT),
    (Port, "target"): (1, LARGEST_PORT),
    (Resources, "memory_swap_bytes"): (-1, INT64_MAX),
    (Route, "port"): (0, LARGEST_PORT),
    (ServiceSettings, "ready_port"): (0, LARGEST_PORT),
    (ServiceSettings, "replicas"): (0, REPLICAS_MAX),
    (Ulimit, "hard"): (-1, INT64_MAX),
    (Ulimit, "soft"): (-1, INT64_MAX),
    (UpdateConfig, "max_failure_ratio"): (0, 1),
    **{(key.record, key.field): key.kind.bounds for key in PLAIN_KEYS if key.kind.bounds},
}
"""The allowed ranges of numeric spec fields. An unlisted field must be from 0 to INT64_MAX, so that new fields are checked
too.
"""


class InvalidValue(NamedTuple):
    """An invalid value found in a service or network spec, with an error code. `key` is the label or driver option that holds
    it, or "" if it is in an ordinary field.
    """

    code: str
    message: str
    key: str = ""


def invalid_in_service(spec: TaskSpec, settings: ServiceSettings) -> Iterator[InvalidValue]:
    """Yield the invalid values in a service's spec and settings."""
    yield from invalid_numbers(spec)
    yield from invalid_numbers(settings)
    for labels in (settings.labels, spec.container.labels):
        yield from invalid_labels(dict(labels))
    for port in spec.ports:
        if port.protocol not in PROTOCOLS:
            yield InvalidValue("spec.port.bad", f'unknown protocol "{shortened(port.protocol)}"')
    yield from _invalid_kernel_settings(spec)
    memory, swap = spec.limits.memory_bytes, spec.limits.memory_swap_bytes
    if swap and (not memory or 0 < swap < memory):
        message = "the service's memswap_limit needs a memory limit of the same size or smaller; change both in its stack file"
        yield InvalidValue("spec.resources.conflict", message)
    if spec.network_of and (spec.networks or spec.ports):
        message = f"a service that shares the network of {shortened(spec.network_of)} cannot have networks or ports of its own"
        yield InvalidValue("spec.key.unsupported", message)
    if not all(1 <= port <= LARGEST_PORT for port in settings.exposed_ports):
        yield InvalidValue(RANGE, f"exposed ports must be between 1 and {LARGEST_PORT}")
    if not all(map(port_range, settings.closed_ports)):
        yield InvalidValue(RANGE, "closed ports must be numbers or ranges, such as 7000-7010/udp")
    for text in spec.placement.constraints:
        yield from _parse_errors(constraints.parse, text)
    for route in settings.routes:
        yield from (InvalidValue(error.code, error.message) for error in route_errors(route))
    if settings.ready_path:
        yield from _parse_errors(ready_path, settings.ready_path)
    if settings.backup is not None:
        yield from invalid_schedule(settings.backup)
    if settings.rehearse is not None and settings.rehearse.schedule:
        yield from _parse_errors(parse_schedule, settings.rehearse.schedule)
    if settings.rehearse is not None and not is_valid_timeout(settings.rehearse.timeout_ns or DEFAULT_TIMEOUT):
        yield InvalidValue(RANGE, TIMEOUT_RULE)
    for conflict in canary_conflicts(spec, settings.mode) if settings.canary is not None else ():
        yield InvalidValue("spec.canary.conflict", f"a canary is not possible: {conflict.reason}")
    if settings.mirror_bytes and not is_mirror_size(settings.mirror_bytes):
        yield InvalidValue(RANGE, f"{SIZE_RULE}, in whole mebibytes")
    if settings.run is not None and settings.mode not in JOB_MODES:
        yield InvalidValue("spec.deploy.mode", "only a job can run on a schedule or by hand")
    if settings.run is not None and settings.run.schedule:
        yield from _parse_errors(parse_schedule, settings.run.schedule)


def _invalid_kernel_settings(spec: TaskSpec) -> Iterator[InvalidValue]:
    """Yield the invalid values among the settings that executors pass on as written, such as CPU lists and tmpfs options."""
    for name in spec.container.host_namespaces:
        if name not in HOST_NAMESPACES:
            yield InvalidValue("spec.value.choice", f'unknown namespace "{shortened(name)}"')
    for one in spec.networks:
        if one.mac_address and not MAC_ADDRESS.fullmatch(one.mac_address):
            yield InvalidValue("spec.address.bad", f'"{shortened(one.mac_address)}" is not a valid MAC address')
    for key in PLAIN_KEYS:
        if key.kind.enforced is not None:
            for text in key.items_in(spec):
                yield from _parse_errors(key.kind.enforced, text)
    for option in (option for mount in spec.container.mounts for option in mount.tmpfs_options):
        if not TMPFS_OPTION.fullmatch(option):
            yield InvalidValue("spec.tmpfs.bad", f'unknown tmpfs option "{shortened(option)}"')


def invalid_schedule(backup: BackupSettings) -> Iterator[InvalidValue]:
    """Yield the error in a backup's cron expression, if it has one."""
    return _parse_errors(parse_schedule, backup.schedule)


_NUMBER_TYPES = (int, float)


def invalid_numbers(record: Record, above: str = "") -> Iterator[InvalidValue]:
    """Yield an error for each number in a spec, including its nested structs, that is outside its allowed range. `above` is the
    prefix for field names in the messages.
    """
    for name in record.__struct_fields__:
        value = getattr(record, name)
        if not value and value != 0:
            continue
        if isinstance(value, _NUMBER_TYPES):
            least, most = _RANGES.get((type(record), name), (0, INT64_MAX))
            if not least <= value <= most:
                yield InvalidValue(RANGE, f"{above}{name} must be between {least} and {most}, not {shortened(str(value))}")
        elif isinstance(value, Record):
            yield from invalid_numbers(value, f"{above}{name}.")
        elif isinstance(value, tuple) and isinstance(value[0], Record):
            for item in value:
                yield from invalid_numbers(item, f"{above}{name}.")


def invalid_labels(labels: Mapping[str, str]) -> Iterator[InvalidValue]:
    """Yield the Traefik and Caddy labels that would define a route to a port above 65535."""
    if not labels:
        return
    from stackd.spec.routing.labels import labels_with_bad_ports  # imported lazily: most services have no labels

    for name in labels_with_bad_ports(labels):
        message = f'the port in the label {name} must be between 1 and {LARGEST_PORT}: "{shortened(labels[name])}"'
        yield InvalidValue(RANGE, message, name)


def invalid_in_network(spec: NetworkSpec) -> Iterator[InvalidValue]:
    """Yield the invalid driver options of a network."""
    text = requested_vxlan_id(spec)
    if text and whole_number(text, 1, VXLAN_LAST) is None:
        yield InvalidValue(RANGE, f'the VXLAN ID must be between 1 and {VXLAN_LAST}, not "{shortened(text)}"', VXLAN_OPTION)


def requested_vxlan_id(spec: NetworkSpec) -> str:
    """Return the VXLAN ID in the driver options of an overlay network, as written, or "" if there is none."""
    return dict(spec.driver_options).get(VXLAN_OPTION, "").partition(",")[0].strip() if spec.driver == "overlay" else ""


def _parse_errors(parse: Callable[[str], object], text: str) -> Iterator[InvalidValue]:
    try:
        parse(text)
    except StackdError as error:
        yield InvalidValue(error.code, error.message)
