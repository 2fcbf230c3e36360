"""Builds the canonical container spec of a service.

Invalid values were already reported by the readers and are ignored here. Unordered lists are sorted, so that equivalent
services have the same digest.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.records import pairs
from stackd.base.time import Duration
from stackd.spec.document import HealthcheckDocument, ServiceDocument, UlimitDocument
from stackd.spec.plain.table import stored_fields
from stackd.spec.read.container import CDI_DEVICE
from stackd.spec.stack import (
    CDI_DRIVER,
    ContainerSpec,
    Device,
    DeviceRequest,
    FileRef,
    Healthcheck,
    LogDriver,
    Mount,
    MountType,
    Ulimit,
)
from stackd.spec.stack.block_io import BlockIo
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.shorthand import parse_or_default

_DEFAULT = ContainerSpec(image="")


def container_of(
    service: ServiceDocument, mounts: Iterable[Mount], configs: tuple[FileRef, ...], secrets: tuple[FileRef, ...]
) -> ContainerSpec:
    """Convert a stack file service to the spec of its container, in a canonical form so that equivalent services compare equal.
    The Windows `credential_spec` is left for the caller, because it may reference a config.
    """
    cap_add, cap_drop = effective_capabilities(service.cap_add, service.cap_drop)
    grace = service.stop_grace_period
    return ContainerSpec(
        image=service.image,
        entrypoint=service.entrypoint or None,
        command=service.command or None,
        env=environment_of(service),
        labels=pairs(service.labels),
        healthcheck=_healthcheck(service.healthcheck),
        stop_grace_ns=_DEFAULT.stop_grace_ns if grace is None else grace,
        mounts=tuple(sorted((*mounts, *_tmpfs(service)), key=lambda mount: mount.target)),
        configs=configs,
        secrets=secrets,
        cap_add=cap_add,
        cap_drop=cap_drop,
        devices=_devices(service.devices),
        ulimits=tuple(_ulimit(name, limit) for name, limit in sorted(service.ulimits.items())),
        hosts=hosts_of(service.extra_hosts),
        platform=service.platform,
        pull_policy="missing" if service.pull_policy == "if_not_present" else service.pull_policy,
        security_options=tuple(sorted(set(service.security_opt))),
        host_namespaces=tuple(name for name in ("cgroup", "uts") if getattr(service, name) == "host"),
        device_requests=(*_device_requests(service), *_cdi_requests(service.devices)),
        blkio_config=None if service.blkio_config == BlockIo() else service.blkio_config,
        **stored_fields(service, ContainerSpec),
    )


def environment_of(service: ServiceDocument) -> tuple[str, ...]:
    """Return the service's environment as sorted NAME=VALUE strings, as the Docker CLI sends it."""
    items = service.environment.items()
    return tuple(sorted(name if value is None else f"{name}={value}" for name, value in items))


def _healthcheck(document: HealthcheckDocument | None) -> Healthcheck | None:
    if document is None:
        return None
    if document.disable:
        return Healthcheck(test=("NONE",))
    return Healthcheck(
        test=document.test,
        interval_ns=document.interval or Duration(0),
        timeout_ns=document.timeout or Duration(0),
        start_period_ns=document.start_period or Duration(0),
        retries=document.retries or 0,
        start_interval_ns=document.start_interval or Duration(0),
    )


def _tmpfs(service: ServiceDocument) -> Iterable[Mount]:
    """Yield a mount for each entry of the service's `tmpfs` key."""
    for text in service.tmpfs:
        folder = parse_or_default(shorthand.tmpfs, text, None)
        if folder is not None:
            yield Mount(
                type=MountType.TMPFS,
                target=folder.path,
                read_only="ro" in folder.options,
                size_bytes=folder.size_bytes,
                tmpfs_mode=folder.mode,
                tmpfs_options=tuple(option for option in folder.options if option != "ro"),
            )


def _device_requests(service: ServiceDocument) -> tuple[DeviceRequest, ...]:
    """Return the requests of `deploy.resources.reservations.devices` and of `gpus`, which implies the capability `gpu`."""
    reservations = service.deploy.resources.reservations
    written = [(one, one.capabilities) for one in (reservations.devices if reservations is not None else ())]
    written += [(one, (*one.capabilities, "gpu")) for one in service.gpus]
    return tuple(
        DeviceRequest(
            capabilities=tuple(sorted(set(capabilities))),
            driver=one.driver,
            count=one.count,
            device_ids=one.device_ids,
            options=pairs(one.options),
        )
        for one, capabilities in written
    )


def _cdi_requests(devices: tuple[str, ...]) -> tuple[DeviceRequest, ...]:
    """Return the request for those of a service's `devices` that are CDI names, if there are any."""
    names = tuple(sorted(set(filter(CDI_DEVICE.fullmatch, devices))))
    return (DeviceRequest(capabilities=(), driver=CDI_DRIVER, device_ids=names),) if names else ()


def effective_capabilities(add: tuple[str, ...], drop: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the normalized `cap_add` and `cap_drop` lists. ALL replaces all other entries, and adding wins over dropping."""
    added = {shorthand.capability_name(text) for text in add}
    dropped = {shorthand.capability_name(text) for text in drop}
    added = {"ALL"} if "ALL" in added else added
    dropped = {"ALL"} if "ALL" in dropped else dropped
    return tuple(sorted(added)), tuple(sorted(dropped - added))


def _devices(texts: tuple[str, ...]) -> tuple[Device, ...]:
    devices = {device for text in texts if (device := parse_or_default(shorthand.device, text, None))}
    return tuple(sorted(devices, key=lambda device: (device.target, device.source, device.permissions)))


def _ulimit(name: str, document: UlimitDocument) -> Ulimit:
    return Ulimit(name=name, soft=document.single or document.soft, hard=document.single or document.hard)


def hosts_of(extra_hosts: tuple[str, ...]) -> tuple[str, ...]:
    """Convert "NAME:ADDRESS" entries to /etc/hosts lines. The order is kept, because the first match wins."""
    split = (host.partition(":") for host in extra_hosts)
    return tuple(f"{address} {name}" for name, colon, address in split if colon)


def log_driver_of(service: ServiceDocument) -> LogDriver | None:
    if service.logging is None:
        return None
    return LogDriver(name=service.logging.driver, options=pairs(service.logging.options))
