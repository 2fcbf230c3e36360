"""Admission of the keys of environments, and of the sources and users that may use them."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.inputs import Applied, ChangeEnvironmentKey
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Cluster
from stackd.engine.state.model.cluster_file import RECOVERY
from stackd.engine.state.model.environment_keys import EnvironmentKey
from stackd.engine.state.values import FileKey

KEYS_MAX = 128
"""Maximum number of keys of all environments, including rotated ones."""


def change_environment_key(draft: Draft, given: ChangeEnvironmentKey) -> Applied:
    """Add a key to an environment, or change who may use its keys."""
    cluster = draft.cluster
    if cluster is None:
        raise Refusal("cluster.unknown", "the cluster is not initialized yet", "try again in a moment")
    known = {one.name: one for one in cluster.environment_keys}
    before = known.get(given.name, EnvironmentKey(name=given.name))
    if given.key is not None:
        after = before if before.keys and given.only_first else _with_key(cluster, before, given.key)
        message = f"key {given.key.recipient} added"
    else:
        after = _with_bindings(draft, before, given)
        message = f"key bound to the sources [{', '.join(after.sources)}] and the users [{', '.join(after.users)}]"
    if after == before:
        return Applied(changed=False)
    draft.put(replace(cluster, environment_keys=tuple((known | {given.name: after}).values())))
    draft.event("cluster.file_key", given.name, message, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def unbind_removed(draft: Draft) -> None:
    """Drop the bindings of removed sources and users, so that a new one with the same name doesn't inherit them."""
    if (cluster := draft.cluster) is None:
        return
    kept = tuple(
        replace(
            one,
            sources=tuple(name for name in one.sources if name in draft.sources),
            users=tuple(name for name in one.users if name in draft.users),
        )
        for one in cluster.environment_keys
    )
    if kept != cluster.environment_keys:
        draft.put(replace(cluster, environment_keys=kept))


def check_key_is_unshared(cluster: Cluster, key: FileKey, environment: str = "") -> None:
    """Raise Refusal if an imported key would open the files of another environment, or of the whole cluster."""
    recovery = EnvironmentKey(name=RECOVERY, keys=cluster.declaration.recovery_keys)
    for other in (EnvironmentKey(name="", keys=cluster.file_keys), recovery, *cluster.environment_keys):
        if other.name != environment and any(one.recipient == key.recipient for one in other.keys):
            owner = {"": "the whole cluster", RECOVERY: "the cluster file"}.get(other.name, f"the environment {other.name}")
            raise Refusal("cluster.setting", f"cannot import {key.recipient}: it is a key of {owner}", "use another key")


def _with_key(cluster: Cluster, environment: EnvironmentKey, key: FileKey) -> EnvironmentKey:
    check_key_is_unshared(cluster, key, environment.name)
    if sum(len(one.keys) for one in cluster.environment_keys) >= KEYS_MAX:
        raise Refusal("cluster.setting", f"the environments of a cluster can have at most {KEYS_MAX} keys")
    return replace(environment, keys=(*(one for one in environment.keys if one.recipient != key.recipient), key))


def _with_bindings(draft: Draft, environment: EnvironmentKey, given: ChangeEnvironmentKey) -> EnvironmentKey:
    if not environment.keys:
        hint = f"run `stackd secret keygen --environment {given.name}`"
        raise Refusal("secret.file.no_key", f"the environment {given.name} has no key", hint)
    for name in (name for name in given.sources if name not in draft.sources):
        raise Refusal("source.not_found", f'there is no source "{name}"', "run `stackd source ls`")
    for name in (name for name in given.users if name not in draft.users):
        raise Refusal("cluster.user.unknown", f'no user named "{name}"', "run `stackd user ls` to list the users")

    def changed(present: tuple[str, ...], named: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(sorted(set(present) - set(named) if given.unbind else {*present, *named}))

    return replace(
        environment, sources=changed(environment.sources, given.sources), users=changed(environment.users, given.users)
    )
