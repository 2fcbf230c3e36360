"""The form in which Swarm returns a service spec that a client has sent."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from stackd.docker_api.spec_to_json import DEFAULT_STOP_GRACE, restart_policy
from stackd.spec.docker import swarm
from stackd.spec.docker.api_object import IGNORED, fields_of
from stackd.spec.docker.body import Body
from stackd.spec.stack import RestartPolicy, UpdateConfig

_UPDATE = swarm.Update.of_record(UpdateConfig(), max_failure_ratio=0)
_DEFAULTS = swarm.ServiceSpec(
    name="",
    task_template=swarm.Task(
        container_spec=swarm.Container(image="", stop_grace_period=DEFAULT_STOP_GRACE, dns=swarm.Dns()),
        resources=swarm.Resources(),
        restart_policy=restart_policy(RestartPolicy()),
        placement=swarm.Placement(),
    ),
    update_config=_UPDATE,
    rollback_config=_UPDATE,
).as_sent()


def as_swarm_stores(own: Body, sent: swarm.ServiceSpec) -> Body:
    """Complete a client's service spec, as Swarm does, with what the manager has resolved: the name, the labels, the mode and
    the IDs of networks. `own` is stackd's JSON for the same service.
    """
    resolved = msgspec.convert(own, swarm.ServiceSpec)

    def with_ids(networks: tuple[swarm.Attachment, ...]) -> tuple[swarm.Attachment, ...]:
        if len(networks) != len(resolved.networks):
            return networks
        return tuple(replace(one, target=other.target) for one, other in zip(networks, resolved.networks, strict=True))

    mode, job = resolved.mode, sent.mode.replicated_job
    if mode.replicated_job and job and job.max_concurrent:
        mode = swarm.Mode(replicated_job=replace(mode.replicated_job, max_concurrent=job.max_concurrent))
    task = replace(sent.task_template, networks=with_ids(sent.task_template.networks or ()))
    return replace(
        sent, name=resolved.name, labels=resolved.labels, mode=mode, task_template=task, networks=with_ids(sent.networks)
    ).as_returned()


def with_defaults(spec: Body, defaults: Body = _DEFAULTS) -> Body:
    """Return a service spec with the defaults that Swarm adds for `insertDefaults=true`."""
    return spec | {
        name: with_defaults(spec[name], value) if name in spec else value
        for name, value in defaults.items()
        if name not in spec or isinstance(value, dict)
    }


def ignored_options_warnings(sent: swarm.ServiceSpec) -> list[str]:
    """Return a warning for each mount option that stackd stores and doesn't apply."""
    container = sent.task_template.container_spec
    return [
        f"the option {section.json_name}.{option.json_name} of the mount at {mount.target} has no effect in stackd"
        for mount in (container.mounts if container else ())
        for section in fields_of(swarm.Mount).values()
        if section.nested
        for option in fields_of(section.nested).values()
        if IGNORED in option.marks and getattr(getattr(mount, section.name), option.name)
    ]
