"""The form in which Swarm returns a service spec that a client has sent.

Swarm decodes the JSON into Go structs and encodes them again. Field names get their proper case, unknown fields disappear, most
empty values are omitted, and a few fields get a default. The tables here follow `ServiceSpec` in Docker's API reference.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body
from stackd.spec.stack import ContainerSpec, RestartPolicy, UpdateConfig


class Field(NamedTuple):
    """A field of a JSON object. `kind` is a Python type, the table of a nested object, or such a table in a list.

    A field that is absent or empty gets its `default`, and is omitted if it has none. With `keeps_empty`, an empty value is
    different from an absent one, as with a pointer in Go.
    """

    kind: Any
    default: Any = msgspec.UNSET
    keeps_empty: bool = False


Table = Mapping[str, Field]

_TEXT, _NUMBER, _FLAG, _LIST, _MAP = Field(str), Field(int), Field(bool), Field(list[str]), Field(dict[str, str])
_ANY_TEXT, _ANY_NUMBER, _ANY_FLAG = Field(str, ""), Field(int, 0), Field(bool, False)


def _optional(kind: Any) -> Field:
    return Field(kind, keeps_empty=True)


def _object(**fields: Field) -> Field:
    return _optional(fields)


def _objects(**fields: Field) -> Field:
    return Field([fields])


_DRIVER = _object(Name=_TEXT, Options=_MAP)
_FILE = _object(Name=_ANY_TEXT, UID=_ANY_TEXT, GID=_ANY_TEXT, Mode=_ANY_NUMBER)
_NETWORKS = _objects(Target=_TEXT, Aliases=_LIST, DriverOpts=_MAP)

_MOUNTS = _objects(
    Type=Field(str, "bind"),
    Source=_TEXT,
    Target=_TEXT,
    ReadOnly=_FLAG,
    Consistency=_TEXT,
    BindOptions=_object(
        Propagation=_TEXT, NonRecursive=_FLAG, CreateMountpoint=_FLAG, ReadOnlyNonRecursive=_FLAG, ReadOnlyForceRecursive=_FLAG
    ),
    VolumeOptions=_object(NoCopy=_FLAG, Labels=_MAP, Subpath=_TEXT, DriverConfig=_DRIVER),
    ImageOptions=_object(Subpath=_TEXT),
    TmpfsOptions=_object(SizeBytes=_NUMBER, Mode=_NUMBER, Options=Field(list[list[str]])),
)

_PRIVILEGES = _object(
    CredentialSpec=_object(Config=_ANY_TEXT, File=_ANY_TEXT, Registry=_ANY_TEXT)._replace(default=None),
    SELinuxContext=_object(Disable=_ANY_FLAG, User=_ANY_TEXT, Role=_ANY_TEXT, Type=_ANY_TEXT, Level=_ANY_TEXT)._replace(
        default=None
    ),
    Seccomp=_object(Mode=_TEXT, Profile=_TEXT),
    AppArmor=_object(Mode=_TEXT),
    NoNewPrivileges=_optional(bool),
)

_CONTAINER = _object(
    Image=_TEXT,
    Labels=_MAP,
    Command=_LIST,
    Args=_LIST,
    Hostname=_TEXT,
    Env=_LIST,
    Dir=_TEXT,
    User=_TEXT,
    Groups=_LIST,
    Privileges=_PRIVILEGES,
    Init=_optional(bool),
    StopSignal=_TEXT,
    TTY=_FLAG,
    OpenStdin=_FLAG,
    ReadOnly=_FLAG,
    Mounts=_MOUNTS,
    StopGracePeriod=_optional(int),
    Healthcheck=_object(
        Test=_LIST, Interval=_NUMBER, Timeout=_NUMBER, StartPeriod=_NUMBER, StartInterval=_NUMBER, Retries=_NUMBER
    ),
    Hosts=_LIST,
    DNSConfig=_object(Nameservers=_LIST, Search=_LIST, Options=_LIST),
    Secrets=_objects(File=_FILE, SecretID=_ANY_TEXT, SecretName=_ANY_TEXT),
    Configs=_objects(File=_FILE, Runtime=_object(), ConfigID=_ANY_TEXT, ConfigName=_ANY_TEXT),
    Isolation=Field(str, "default"),
    Sysctls=_MAP,
    CapabilityAdd=_LIST,
    CapabilityDrop=_LIST,
    Ulimits=_objects(Name=_ANY_TEXT, Hard=_ANY_NUMBER, Soft=_ANY_NUMBER),
    OomScoreAdj=_NUMBER,
)

_GENERIC = _objects(NamedResourceSpec=_object(Kind=_TEXT, Value=_TEXT), DiscreteResourceSpec=_object(Kind=_TEXT, Value=_NUMBER))

_TASK = _object(
    ContainerSpec=_CONTAINER,
    Resources=_object(
        Limits=_object(NanoCPUs=_NUMBER, MemoryBytes=_NUMBER, Pids=_NUMBER, GenericResources=_GENERIC),
        Reservations=_object(NanoCPUs=_NUMBER, MemoryBytes=_NUMBER, GenericResources=_GENERIC),
    ),
    RestartPolicy=_object(Condition=Field(str, "any"), Delay=_optional(int), MaxAttempts=_ANY_NUMBER, Window=_optional(int)),
    Placement=_object(
        Constraints=_LIST,
        Preferences=_objects(Spread=_object(SpreadDescriptor=_ANY_TEXT)),
        MaxReplicas=_NUMBER,
        Platforms=_objects(Architecture=_TEXT, OS=_TEXT),
    ),
    Networks=_NETWORKS,
    LogDriver=_DRIVER,
    ForceUpdate=_ANY_NUMBER,
    Runtime=Field(str, "container"),
)

_UPDATE = _object(
    Parallelism=_ANY_NUMBER,
    Delay=_NUMBER,
    FailureAction=Field(str, "pause"),
    Monitor=_NUMBER,
    MaxFailureRatio=Field(float, 0),
    Order=Field(str, "stop-first"),
)

_PORTS = _objects(
    Name=_TEXT, Protocol=Field(str, "tcp"), TargetPort=_NUMBER, PublishedPort=_NUMBER, PublishMode=Field(str, "ingress")
)

_SERVICE = {
    "TaskTemplate": _TASK,
    "UpdateConfig": _UPDATE,
    "RollbackConfig": _UPDATE,
    "Networks": _NETWORKS,
    "Mode": _object(ReplicatedJob=_object(MaxConcurrent=_NUMBER)),
    "EndpointSpec": _object(Mode=Field(str, "vip"), Ports=_PORTS),
}
"""The fields of a service spec whose JSON can be written in several equivalent ways, such as omitted or empty."""


def normalize_spec(sent: Body) -> Body:
    """Return the fields of a client's service spec in Swarm's format. Raises HttpError(400) for a value of the wrong type."""
    try:
        return _normalize_object(sent, _SERVICE)
    except msgspec.ValidationError as error:
        raise HttpError(400, f"invalid request: {error}") from error


def as_swarm_stores(own: Body, normalized: Body) -> Body:
    """Complete a client's normalized service spec, as Swarm does, with what the manager has resolved: the name, the labels, the
    mode and the IDs of networks. `own` is stackd's JSON for the same service.
    """

    def with_network_ids(holder: Body) -> Body:
        sent, resolved = holder.get("Networks", ()), own.get("Networks", ())
        if not sent or len(sent) != len(resolved):
            return holder
        return {**holder, "Networks": [{**one, "Target": other["Target"]} for one, other in zip(sent, resolved, strict=True)]}

    mode = own["Mode"]
    if job := mode.get("ReplicatedJob"):
        mode = {"ReplicatedJob": {**job, **normalized["Mode"]["ReplicatedJob"]}}
    task = with_network_ids(normalized["TaskTemplate"])
    return {**with_network_ids(normalized), "Name": own["Name"], "Labels": own["Labels"], "Mode": mode, "TaskTemplate": task}


def _normalize_object(sent: Any, table: Table) -> Body:
    given = {name.lower(): value for name, value in msgspec.convert(sent, dict[str, Any]).items() if value is not None}
    found = {}
    for name, field in table.items():
        value = _normalize(given[name.lower()], field.kind) if name.lower() in given else None
        if value or (value is not None and field.keeps_empty):
            found[name] = value
        elif field.default is not msgspec.UNSET:
            found[name] = field.default
    return found


def _normalize(value: Any, kind: Any) -> Any:
    if isinstance(kind, dict):
        return _normalize_object(value, kind)
    if isinstance(kind, list):
        return [_normalize_object(item, kind[0]) for item in msgspec.convert(value, list[Any])]
    if isinstance(value, dict):
        value = {key: item for key, item in value.items() if item is not None}
    return msgspec.convert(value, kind)


_DEFAULT_UPDATE = {
    "Parallelism": UpdateConfig().parallelism,
    "FailureAction": str(UpdateConfig().failure_action),
    "Monitor": UpdateConfig().monitor_ns,
    "MaxFailureRatio": 0,
    "Order": str(UpdateConfig().order),
}
_DEFAULT_RESTART = {"Condition": str(RestartPolicy().condition), "Delay": RestartPolicy().delay_ns, "MaxAttempts": 0}
_DEFAULT_CONTAINER = {"StopGracePeriod": ContainerSpec(image="").stop_grace_ns, "DNSConfig": {}}


def with_defaults(spec: Body) -> Body:
    """Return a service spec with the defaults that Swarm adds for `insertDefaults=true`."""
    task = {"Resources": {}, "Placement": {}, **spec["TaskTemplate"]}
    task["ContainerSpec"] = {**_DEFAULT_CONTAINER, **task["ContainerSpec"]}
    task["RestartPolicy"] = {**_DEFAULT_RESTART, **task.get("RestartPolicy", {})}
    updates = {name: {**_DEFAULT_UPDATE, **spec.get(name, {})} for name in ("UpdateConfig", "RollbackConfig")}
    return {**spec, "TaskTemplate": task, **updates}


_WITHOUT_EFFECT = {
    "BindOptions": ("NonRecursive", "ReadOnlyNonRecursive", "ReadOnlyForceRecursive"),
    "ImageOptions": ("Subpath",),
    "TmpfsOptions": ("Options",),
}


def ignored_options_warnings(spec: Body) -> list[str]:
    """Return a warning for each mount option of a normalized spec that stackd stores and doesn't apply."""
    return [
        f"the option {section}.{name} of the mount at {mount['Target']} has no effect in stackd"
        for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts", ())
        for section, names in _WITHOUT_EFFECT.items()
        for name in names
        if name in mount.get(section, ())
    ]
