"""Converts a Swarm stack's networks, volumes, configs and secrets. Each is added to the file when a service uses it."""

from __future__ import annotations

import ipaddress
import re

from msgspec import UNSET

from stackd.spec.docker.body import IMAGE_LABEL, NAMESPACE_LABEL
from stackd.spec.docker.swarm import ConfigUse, Labels, Mount, SecretUse, TargetFile
from stackd.spec.resolve.references import DEFAULT_NETWORK
from stackd.takeover.names import KeyAllocator
from stackd.takeover.result import Body, Note, non_empty
from stackd.takeover.swarm_types import Cluster, Network, Object, Pool, Swarm

SECRETS = "secrets"
"""The git-ignored directory to which an import writes the values of Swarm secrets."""

_VXLAN_ID_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
"""The overlay network option that holds the VXLAN ID. Docker Engine sets it automatically, so it is left out of an imported
stack file.
"""

_POOLS = ("10.0.0.0/8",)
"""Swarm's default address pool for subnets."""

_READABLE = 0o444


class StackObjects:
    """Collects the networks, volumes, configs and secrets for the stack file that is generated from a running Swarm stack.
    `stack` is the stack's name in Docker.
    """

    def __init__(self, swarm: Swarm, stack: str, folder: str) -> None:
        self.sections: dict[str, Body] = {"networks": {}, "volumes": {}, "configs": {}, "secrets": {}}
        self.files: dict[str, bytes] = {}
        self.notes: list[Note] = []
        self._stack = stack
        self._cluster = swarm.cluster
        self._values = swarm.values
        self._keys = {section: KeyAllocator(stack, folder) for section in self.sections}
        self._networks = {name: network for network in swarm.networks for name in (network.name, network.id)}
        self._configs = {config.id: config for config in swarm.configs}

    def own_labels(self, labels: Labels) -> Labels:
        return {name: value for name, value in labels.items() if name not in (NAMESPACE_LABEL, IMAGE_LABEL)}

    def network(self, target: str) -> str | None:
        """Add the network with this ID or name to the generated stack file and return its key, or None if it no longer
        exists.
        """
        found = self._networks.get(target)
        if found is None:
            return None
        keys, section = self._keys["networks"], self.sections["networks"]
        key = keys.key(found.name)
        if self._is_own(found.labels):
            section[key] = self._own_network(found, keys.explicit_name(found.name))
        else:
            section[key] = non_empty(external=True, name=found.name if key != found.name else None)
        return key

    def _own_network(self, network: Network, name: str | None) -> Body:
        options = {option: value for option, value in network.options.items() if option != _VXLAN_ID_OPTION}
        pools = [
            non_empty(subnet=pool.subnet, gateway=pool.gateway if _has_custom_gateway(pool) else None, ip_range=pool.ip_range)
            for pool in network.ipam.config
            if not _is_auto_allocated(pool, self._cluster)
        ]
        return non_empty(
            name=name,
            driver=network.driver if network.driver != "overlay" else None,
            driver_opts=options,
            internal=network.internal or None,
            attachable=network.attachable or None,
            enable_ipv6=network.enable_ipv6 or None,
            labels=self.own_labels(network.labels),
            ipam=non_empty(driver=network.ipam.driver if network.ipam.driver != "default" else None, config=pools),
        )

    def volume(self, mount: Mount) -> str:
        """Add a mount's volume to the generated stack file and return its key."""
        keys, section, options = self._keys["volumes"], self.sections["volumes"], mount.volume_options
        key = keys.key(mount.source)
        if self._is_own(options.labels):
            section[key] = non_empty(
                name=keys.explicit_name(mount.source),
                driver=options.driver_config.name,
                driver_opts=options.driver_config.options,
                labels=self.own_labels(options.labels),
            )
        else:
            section[key] = non_empty(external=True, name=mount.source if key != mount.source else None)
        return key

    def config(self, use: ConfigUse) -> Body | str:
        """Add a Swarm config to the generated stack file and return the service's reference to it."""
        found = self._configs.get(use.id)
        key = self._keys["configs"].key(use.name)
        if found is not None and self._is_own(found.spec.labels):
            self._write_config(found)
        else:
            self.sections["configs"][key] = _external(key, use.name)
        return _reference(key, use.file)

    def _write_config(self, config: Object) -> None:
        spec, keys = config.spec, self._keys["configs"]
        key = keys.key(spec.name)
        self.files[f"configs/{key}"] = spec.data
        self.sections["configs"][key] = non_empty(
            name=keys.explicit_name(spec.name),
            file=f"./configs/{key}",
            labels=self.own_labels(spec.labels),
            template_driver=spec.templating.name,
        )

    def secret(self, use: SecretUse) -> Body | str:
        """Add a Swarm secret to the generated stack file and return the service's reference to it. The secret is marked
        `external`, because Docker's API does not return its value: only running tasks can read it.
        """
        key = self._keys["secrets"].key(use.name)
        self.sections["secrets"][key] = _external(key, use.name)
        self.notes.append(self._secret_note(key, use.name))
        return _reference(key, use.file)

    def _secret_note(self, key: str, name: str) -> Note:
        subject, create = f"secret {name}", f"stackd secret create {name} FILE"
        if self._values is None:
            return Note(subject, "Docker's API does not expose its value", create)
        if name not in self._values:
            return Note(subject, "no task on this host has its value; run the import on a host where its service runs", create)
        self.files[f"{SECRETS}/{key}"] = self._values[name]
        self.files[f"{SECRETS}/.gitignore"] = b"*\n"
        hint = f"run {create} and delete the file, or encrypt it for git: stackd secret encrypt FILE"
        return Note(subject, f"its value is in {SECRETS}/{key}, in plain text", hint)

    def unused_configs(self) -> None:
        """Add the Swarm stack's configs that no service uses to the generated stack file, each with a note for the user.

        A config with a custom `name` is noted but not added. It is usually an old version, since Swarm configs are updated by
        renaming them.
        """
        keys = self._keys["configs"]
        unused = (one for one in self._configs.values() if self._is_own(one.spec.labels))
        for config in sorted(unused, key=lambda one: one.spec.name):
            name = config.spec.name
            if keys.key(name) in self.sections["configs"]:
                continue
            if keys.explicit_name(name) is None:
                self._write_config(config)
                self.notes.append(
                    Note(f"config {name}", "no service uses it", "remove the config from the stack file if it is obsolete")
                )
            else:
                self.notes.append(Note(f"config {name}", "skipped because no service uses it"))

    def document(self) -> Body:
        """Return the generated stack file's non-empty top-level sections. The default network is included only if it has
        settings.
        """
        networks = self.sections["networks"]
        if networks.get(DEFAULT_NETWORK) == {}:
            networks = {key: body for key, body in networks.items() if key != DEFAULT_NETWORK}
        return non_empty(**{**self.sections, "networks": networks})

    def _is_own(self, labels: Labels) -> bool:
        return labels.get(NAMESPACE_LABEL) == self._stack


def _external(key: str, name: str) -> Body:
    return non_empty(external=True, name=name if key != name else None)


def _reference(key: str, file: TargetFile | None) -> Body | str:
    """Return a config or secret reference, in short syntax if it has the default target, owner and mode."""
    if file is None:
        return key
    body = non_empty(
        source=key,
        target=file.name if file.name != key else None,
        uid=file.uid if file.uid not in (UNSET, "", "0") else None,
        gid=file.gid if file.gid not in (UNSET, "", "0") else None,
        mode=file.mode if file.mode not in (UNSET, _READABLE) else None,
    )
    return key if body == {"source": key} else body


def _is_auto_allocated(pool: Pool, cluster: Cluster) -> bool:
    """Return True if a subnet looks automatically allocated by Swarm. The API does not distinguish it from a configured one."""
    if not re.fullmatch(r"[0-9.]+/[0-9]+", pool.subnet):
        return not pool.subnet
    subnet = ipaddress.IPv4Network(pool.subnet, strict=False)
    pools = (ipaddress.IPv4Network(one, strict=False) for one in cluster.default_addr_pool or _POOLS if ":" not in one)
    return subnet.prefixlen == cluster.subnet_size and any(subnet.subnet_of(one) for one in pools)


def _has_custom_gateway(pool: Pool) -> bool:
    """Return True if the pool's gateway differs from the default, which is the subnet's first address."""
    try:
        return bool(pool.gateway) and pool.gateway != str(ipaddress.ip_network(pool.subnet, strict=False)[1])
    except ValueError:
        return True
