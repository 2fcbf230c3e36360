"""Rewrites a commit's stack files so that they run only the stand-in, and reach nothing outside a scratch folder.

A key survives only if it is listed here. The other keys of a container become one digest in a label, so that a change to them
still has to replace its tasks. Every file that a stack uses is replaced by a digest too. stackd and `docker stack config` both
read the result.
"""

import functools
import hashlib
import json
import posixpath
import re
from dataclasses import dataclass, field
from pathlib import Path

from ruamel.yaml import YAML, YAMLError

from tests.history import stand_in
from tests.history.repository import stack_name

KEPT = ("command", "labels", "hostname", "networks", "ports", "expose", "extra_hosts", "read_only", "configs", "secrets")
IGNORED_BY_SWARM = ("build", "container_name", "restart", "links", "external_links", "profiles")
KEPT_IN_DEPLOY = ("labels", "endpoint_mode", "restart_policy")
KEPT_IN_OBJECTS = ("name", "external", "labels", "internal", "attachable")
MAX_REPLICAS = 2
MONITOR = "1s"

_VARIABLE = re.compile(r"\$\{(\w+)(?::?([-?+])([^${}]*))?\}|\$([A-Za-z_]\w*)")
_LABELED_PORT = re.compile(r"loadbalancer\.server\.port\W+(\d+)", re.IGNORECASE)
_UNEXPECTED_FORM = (YAMLError, AttributeError, KeyError, TypeError, ValueError)


@dataclass
class Tree:
    """An adapted commit. `images` has the ports on which each image must listen, and `unadapted` the error of each stack whose
    file couldn't be rewritten. Such a stack gets an invalid file.
    """

    origin: str
    subject: str
    files: dict[str, str] = field(default_factory=dict)
    images: dict[str, set[int]] = field(default_factory=dict)
    host_folders: set[Path] = field(default_factory=set)
    unadapted: dict[str, str] = field(default_factory=dict)

    @property
    def stacks(self):
        return [path.partition("/")[0] for path in self.files if re.fullmatch(r"[^/]+/compose\.yaml", path)]


def adapt_history(repository, last, count, patterns, host):
    """Return a first tree, and up to `count` later ones that each change a stack. `host` stands for the hosts' root folder."""
    trees = []
    for commit in repository.commits(last):
        tree = adapt_commit(repository, commit, patterns, host)
        if trees and trees[-1].files == tree.files:
            trees.pop()  # the newer commit changed no stack
        elif len(trees) > count or not tree.files:
            break
        trees.append(tree)
    return trees[::-1]


def adapt_commit(repository, commit, patterns, host):
    tree = Tree(commit.id, commit.subject)
    for path in commit.stack_files(patterns):
        name = stack_name(path)
        if name in tree.stacks:
            name += f"-{digest(str(path))}"
        blob = commit.blobs[str(path)]
        try:
            document = _parse(repository.text(blob))
            if not isinstance(document, dict) or "services" not in document:
                continue
            adapter = _StackAdapter(repository, commit, tree, name, str(path.parent), host)
            text = json.dumps(adapter.adapt(document), indent=1, default=str, ensure_ascii=False)
        except _UNEXPECTED_FORM as error:
            tree.unadapted[name] = f"{type(error).__name__}: {' '.join(str(error).split())}"
            text = "services: ["
        tree.files[f"{name}/compose.yaml"] = f"# {blob}\n{text}\n"  # so that an edit of a comment is still a commit
    return tree


def digest(value):
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=str).encode()).hexdigest()[:12]


@functools.cache
def _parse(text):
    return _substitute(YAML(typ="safe", pure=True).load(text))


def _substitute(value):
    """Give each variable its default, or else a value that depends only on its name."""
    if isinstance(value, dict):
        return {str(key): _substitute(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_substitute(item) for item in value]
    if not isinstance(value, str):
        return value
    text = value.replace("$$", "\0")
    while _VARIABLE.search(text):  # defaults may be nested
        text = _VARIABLE.sub(_value_of_variable, text)
    return text.replace("$", "\0").replace("\0", "$$")


def _value_of_variable(match):
    name = match[1] or match[4]
    if match[2] in ("-", "+"):
        return match[3]
    if "PORT" in name.split("_"):
        return str(10_000 + int(digest(name), 16) % 20_000)
    return name.lower().replace("_", "-")


def _as_mapping(pairs):
    """Return a mapping, or a list of KEY=VALUE, as a mapping. A key without a value has None."""
    if isinstance(pairs, dict):
        return pairs
    parts = [pair.partition("=") for pair in pairs or ()]
    return {key: value if equals else None for key, equals, value in parts}


def _pick(mapping, keys):
    return {key: mapping[key] for key in keys if key in mapping}


class _StackAdapter:
    """It adds the files, images and host folders of one stack to the tree."""

    def __init__(self, repository, commit, tree, name, folder, host):
        self._repository = repository
        self._commit = commit
        self._tree = tree
        self._name = name
        self._folder = folder
        self._host = host

    def adapt(self, document):
        volumes = document.get("volumes") or {}
        networks = document.get("networks") or {}
        host_networks = {name for name, network in networks.items() if "host" in (name, _external_name(network or {}))}
        services = document["services"].items()
        adapted = {"services": {name: self._service(name, dict(keys), volumes, host_networks) for name, keys in services}}
        adapted["volumes"] = {name: _pick(volume or {}, KEPT_IN_OBJECTS) for name, volume in volumes.items()}
        adapted["networks"] = {
            name: _pick(network or {}, KEPT_IN_OBJECTS) for name, network in networks.items() if name not in host_networks
        }
        for kind in ("configs", "secrets"):
            adapted[kind] = {name: self._config(keys) for name, keys in (document.get(kind) or {}).items()}
        return adapted

    def _service(self, name, keys, volumes, host_networks):
        """Return the adapted service. Keys are taken out of `keys` as they are handled, and the rest becomes the digest."""
        service = {key: keys.pop(key) for key in KEPT if key in keys}
        if host_networks.intersection(service.get("networks") or ()):
            keys["networks"] = service.pop("networks")
        if isinstance(service.get("networks"), dict):  # fixed addresses need the subnets, which are left out
            keys["networks"] = service["networks"]
            service["networks"] = {key: _pick(value or {}, ["aliases"]) for key, value in service["networks"].items()}
        service["image"] = _image_name(keys.pop("image", f"{self._name}-{name}"))
        service["entrypoint"] = stand_in.ENTRYPOINT
        service["environment"] = self._environment(name, keys.pop("environment", None))
        service["env_file"] = self._env_files(keys.pop("env_file", []))
        service["volumes"] = [self._mount(mount, volumes) for mount in keys.pop("volumes", None) or ()]
        service["depends_on"] = list(keys.pop("depends_on", ()))
        deploy = keys.pop("deploy", None) or {}
        service["deploy"] = _deploy(deploy)
        keys["resources"] = deploy.get("resources")
        if "healthcheck" in keys:
            service["healthcheck"] = stand_in.HEALTH_CHECK
        rest = {key: value for key, value in keys.items() if key not in IGNORED_BY_SWARM and not key.startswith("x-")}
        service["labels"] = {**_as_mapping(service.get("labels")), "replay.other-keys": digest(rest)}
        self._tree.images.setdefault(service["image"], set()).update(_listening_ports(service))
        return service

    def _environment(self, service, variables):
        environment = {key: "from-the-shell" if value is None else value for key, value in _as_mapping(variables).items()}
        environment = {key: json.dumps(value) if isinstance(value, bool) else value for key, value in environment.items()}
        return {**environment, stand_in.SERVICE: f"{self._name}_{service}"}

    def _env_files(self, entries):
        adapted = []
        for entry in [entries] if isinstance(entries, str) else entries:
            path = entry["path"] if isinstance(entry, dict) else entry
            blob = self._commit.blobs.get(self._original(path))
            lines = re.findall(r"(?m)^(?!sops_)([A-Za-z_]\w*)=(.*)", self._repository.text(blob) if blob else "")
            adapted.append(self._add_file(f"env-{digest(path)}", "".join(f"{key}={digest(value)}\n" for key, value in lines)))
        return adapted

    def _config(self, keys):
        adapted = _pick(keys, KEPT_IN_OBJECTS)
        if not keys.get("external"):
            path = keys.get("file", "")
            content = digest([self._commit.blobs.get(self._original(path)), keys.get("content"), keys.get("environment")])
            adapted["file"] = self._add_file(f"config-{digest([path, keys.get('name'), keys.get('content')])}", content)
        return adapted

    def _mount(self, mount, volumes):
        if isinstance(mount, str):
            parts = mount.split(":")
            mount = {"target": parts[0]}
            if len(parts) > 1:
                mount = {"source": parts[0], "target": parts[1], "read_only": "ro" in ",".join(parts[2:]).split(",")}
        source = mount.get("source")
        adapted = {"target": posixpath.join("/", mount["target"]), "read_only": bool(mount.get("read_only"))}
        if mount.get("type") == "tmpfs":
            return {"type": "tmpfs", **adapted}
        if not source:
            return {"type": "volume", **adapted}
        if source in volumes and re.fullmatch(r"\w[\w.-]*", source):
            return {"type": "volume", "source": source, **adapted}
        return {"type": "bind", "source": self._bind_source(source), **adapted}

    def _bind_source(self, source):
        """Return a copy of the repository's files with digests as their content, or else a folder under the scratch folder."""
        if source.startswith("."):
            original = self._original(source)
            name = f"mount-{digest(posixpath.normpath(source))}"
            if original in self._commit.blobs:
                return self._add_file(name, self._commit.blobs[original])
            prefix = f"{original}/".removeprefix("./")
            blobs = {path.removeprefix(prefix): blob for path, blob in self._commit.blobs.items() if path.startswith(prefix)}
            if blobs:
                return posixpath.dirname(self._add_file(f"{name}/content", digest(blobs)))
            source = f"/{self._name}/{source}"
        parts = [part for part in posixpath.normpath(f"/{source}").split("/") if part]
        folder = self._host.joinpath(*(re.sub(r"[^\w.-]", "_", part) for part in parts))
        self._tree.host_folders.add(folder)
        return str(folder)

    def _original(self, path):
        return posixpath.normpath(posixpath.join(self._folder, path))

    def _add_file(self, name, text):
        self._tree.files[f"{self._name}/files/{name}"] = text
        return f"./files/{name}"


def _external_name(network):
    external = network.get("external")
    return external.get("name") if isinstance(external, dict) else network.get("name")


def _image_name(image):
    """Turn a digest into a part of the tag, since no stand-in can have that digest. Give each image one spelling."""
    name, _, pinned = image.removeprefix("docker.io/").removeprefix("library/").partition("@sha256:")
    if ":" not in name.rpartition("/")[2]:
        name += ":latest"
    return f"{name}-{pinned[:12]}" if pinned else name


def _deploy(deploy):
    adapted = _pick(deploy, KEPT_IN_DEPLOY)
    if deploy.get("mode") == "global":
        adapted["mode"] = "global"
    else:
        adapted["replicas"] = min(int(deploy.get("replicas", 1)), MAX_REPLICAS)
    if deploy.get("placement"):
        adapted["placement"] = {"constraints": [f"node.labels.replay != {digest(deploy['placement'])}"]}  # every node matches
    for key in ("update_config", "rollback_config"):
        adapted[key] = {**_pick(deploy.get(key) or {}, ["order", "parallelism", "failure_action"]), "monitor": MONITOR}
    return adapted


def _listening_ports(service):
    """Return the ports that the service publishes, exposes, or names in a label of its proxy."""
    entries = [*(service.get("ports") or ()), *(service.get("expose") or ())]
    targets = [entry["target"] if isinstance(entry, dict) else str(entry).rpartition(":")[2] for entry in entries]
    labeled = _LABELED_PORT.findall(str([service["labels"], service["deploy"].get("labels")]))
    return {int(re.match(r"\d*", str(port))[0]) for port in (*targets, *labeled)}
