"""Builds the single-service stack that `stackd service create` deploys."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.docker.body import NAMESPACE_LABEL
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from stackd.spec.render import as_stack_file
from stackd.spec.stack import StackSpec
from stackd.spec.syntax.durations import duration_text
from stackd.spec.syntax.shorthand import image_with_tag, stack_name
from stackd.spec.yaml.writer import yaml_text
from stackd.takeover.swarm import import_stacks
from stackd.takeover.swarm_types import Network, Service, Swarm, decode_response

Body = dict[str, Any]

_FILLED_KEYS = {
    "UpdateConfig.Order": "deploy.update_config.order",
    "UpdateConfig.FailureAction": "deploy.update_config.failure_action",
    "RollbackConfig.Order": "deploy.rollback_config.order",
    "TaskTemplate.RestartPolicy.Delay": "deploy.restart_policy.delay",
    "TaskTemplate.ContainerSpec.Healthcheck.StartPeriod": "healthcheck.start_period",
    "TaskTemplate.ContainerSpec.Healthcheck.StartInterval": "healthcheck.start_interval",
}
"""The fields whose keys mean something else than Swarm's default if a stack file omits them. The numbers are durations."""


def default_service_name(image: str) -> str:
    """Return the default service name: the image name without its registry and tag."""
    return image_with_tag(image).partition("@")[0].rpartition("/")[2].partition(":")[0]


def stack_text(spec: Body) -> str:
    """Convert a service spec in Docker's JSON format to a stack file. Raises StackdError if the name isn't a valid stack
    name.
    """
    name = stack_name(spec["Name"])
    container = spec["TaskTemplate"]["ContainerSpec"]
    for mount in container.get("Mounts", ()):
        if mount["Type"] == "volume" and mount.get("Source"):  # the volume is created with the stack
            options = mount.setdefault("VolumeOptions", {})
            options["Labels"] = {**options.get("Labels", {}), NAMESPACE_LABEL: name}
    service_json = {"ID": name, "Spec": {**spec, "Labels": {**spec.get("Labels", {}), NAMESPACE_LABEL: name}}}
    joined = [one["Target"] for one in spec["TaskTemplate"].get("Networks", ())]
    networks = tuple(Network(id=one, name=one) for one in joined)
    (found,) = import_stacks(Swarm(services=(decode_response(service_json, Service),), networks=networks))
    (service,) = found.document["services"].values()
    _write_chosen_values(spec, service)
    return yaml_text(as_stack_file({"name": name, **found.document}))


def _write_chosen_values(spec: Body, service: Body) -> None:
    """Add the options that ask for Swarm's default, such as `--update-order stop-first`, which an import leaves out."""
    for field, key in _FILLED_KEYS.items():
        value: Any = spec
        for part in field.split("."):
            value = (value or {}).get(part)
        if value is None:
            continue
        *parents, last = key.split(".")
        section = service
        for parent in parents:
            section = section.setdefault(parent, {})
        section[last] = duration_text(value) if isinstance(value, int) else value


def parse_stack(text: str, file: str) -> StackSpec:
    """Parse the text of a stack file into a StackSpec. Raises SpecErrors."""
    return load_stack(text.encode(), LoadContext(file, None, DirectoryFiles(Path()), {}, variable_files=())).spec
