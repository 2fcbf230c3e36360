"""Takes what each stack should run from `docker stack config`, and from the files that its output names."""

import os
import shutil
import subprocess
from pathlib import Path

from ruamel.yaml import YAML

from tests.history.compare import Service, Stack

IN_PLACE = ("deploy", "depends_on", "expose")
"""Keys that Swarm changes without replacing tasks, apart from `deploy.mode` and `deploy.restart_policy`."""


def read_stack(folder: Path, nodes):
    """Return the stack in an adapted folder, or one with Docker's error."""
    command = [shutil.which("docker"), "stack", "config", "--compose-file", "compose.yaml"]
    done = subprocess.run(command, cwd=folder, env={"HOME": os.devnull}, capture_output=True, text=True, check=False)
    if done.returncode:
        return Stack(error=done.stderr.strip())
    return describe_stack(folder.name, YAML(typ="safe").load(done.stdout), folder, nodes)


def describe_stack(name, document, folder, nodes):
    objects = {kind: _objects(name, document, kind) for kind in ("networks", "volumes", "configs", "secrets")}
    objects["networks"].setdefault("default", {"name": f"{name}_default"})
    try:
        services = {f"{name}_{key}": _service(keys, objects, folder, nodes) for key, keys in document["services"].items()}
    except KeyError as error:  # only `docker stack deploy` checks this
        return Stack(error=f"undefined network, volume, config or secret {error}")
    found = [(kind, keys) for kind in ("networks", "configs", "secrets") for keys in objects[kind].values()]
    external = frozenset((kind, keys["name"]) for kind, keys in found if keys.get("external"))
    defined = frozenset((kind, keys["name"]) for kind, keys in found if not keys.get("external"))
    return Stack(services, external=external, defined=defined)


def _objects(stack, document, kind):
    return {key: {"name": f"{stack}_{key}", **(keys or {})} for key, keys in (document.get(kind) or {}).items()}


def _service(keys, objects, folder, nodes):
    deploy = keys.get("deploy", {})
    task = {key: value for key, value in keys.items() if key not in (*IN_PLACE, "env_file")}
    task["mode"] = deploy.get("mode")
    task["restart_policy"] = deploy.get("restart_policy")
    attachments = keys.get("networks") or {"default": None}
    task["networks"] = {objects["networks"][key]["name"]: options or {} for key, options in attachments.items()}
    task["volumes"] = {mount["target"]: _mount(mount, objects["volumes"], folder) for mount in keys.get("volumes", ())}
    used = [objects["networks"][key] for key in attachments]
    used += [objects["volumes"][mount["source"]] for mount in keys.get("volumes", ()) if _is_named_volume(mount)]
    for kind in ("configs", "secrets"):
        task[kind] = {use.get("target", use["source"]): _config(use, objects[kind]) for use in keys.get(kind, ())}
        used += [objects[kind][use["source"]] for use in keys.get(kind, ())]
    data = {target: mount["source"] for target, mount in task["volumes"].items() if _holds_data(mount)}
    ports = {(port["published"], port.get("protocol", "tcp")) for port in keys.get("ports", ()) if port.get("published")}
    return Service(
        image=keys["image"],
        arguments=tuple(keys.get("command", ())),
        environment=keys["environment"],
        task=task,
        objects=sorted(used, key=str),
        settings={key: keys.get(key) for key in IN_PLACE},
        replicas=nodes if deploy.get("mode") == "global" else deploy.get("replicas", 1),
        data=data,
        ports=frozenset(ports),
    )


def _is_named_volume(mount):
    return mount["type"] == "volume" and "source" in mount


def _holds_data(mount):
    return "source" in mount and not mount.get("read_only")


def _mount(mount, volumes, folder):
    if _is_named_volume(mount):
        return {**mount, "source": volumes[mount["source"]]["name"]}
    if mount["type"] != "bind" or not Path(mount["source"]).is_relative_to(folder):
        return mount
    source = Path(mount["source"])
    if source.is_file():
        return {"content": source.read_text()}
    if mount.get("read_only"):
        return {"content": (source / "content").read_text()}
    return mount  # a writable folder of the repository becomes a volume, which later commits don't change


def _config(use, definitions):
    definition = definitions[use["source"]]
    content = definition["name"] if definition.get("external") else Path(definition["file"]).read_text()
    return {**use, "source": content}
