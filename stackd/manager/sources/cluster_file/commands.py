"""Turns the entries of a cluster file into the engine's ordinary commands, with the checks that their RPCs make.

These are part of the commit's own command. Otherwise they could rename a label although the stack that needs it is refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from stackd.api.control.cluster_settings import ClusterRequest
from stackd.api.control.sources import PutSourceRequest
from stackd.api.views import WarningView
from stackd.backup.repository import VARIABLES, Repository
from stackd.base.errors import Refused, StackdError
from stackd.base.records import Pairs, pairs
from stackd.engine.admit import inputs
from stackd.engine.admit.inputs import ChangeEnvironmentKey, Input
from stackd.engine.state.model import Blob, Source
from stackd.engine.state.model.environment_keys import EnvironmentKey
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.values import Acme, FileKey, Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import OidcBinding, StackLimit
from stackd.engine.state.view import View
from stackd.gitops.git.credentials import NO_CREDENTIALS
from stackd.gitops.sources.cluster_file import fields_for, source_fields
from stackd.images.logins import RegistryLogin, normalize_registry
from stackd.manager.cluster.backup_scheduler import CLUSTER_KEEP
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.source_secrets import unseal_credentials
from stackd.manager.deploy.sops_keys import seal_key
from stackd.manager.images.registry_logins import seal_login
from stackd.manager.ingress.handlers import updated_acme_settings
from stackd.manager.sources.git_settings import server_of, updated_source
from stackd.manager.volumes.targets import seal_target
from stackd.security import age
from stackd.spec.cluster_file.keys import BACKUP_TARGETS, SETTINGS, Entries, entries_in, key_of, split_path
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.env_file import assignments, literal_value_warning
from stackd.spec.load import parse
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.nodes import plain
from stackd.spec.routing.traefik_middlewares import PREFIX, labels_of_configuration
from stackd.spec.stack import BackupSettings, ExternalKind, NetworkSpec, Pool
from stackd.spec.stack.digest import blob_digest

_OBJECTS = {"secrets": ExternalKind.SECRET, "configs": ExternalKind.CONFIG, "networks": ExternalKind.NETWORK}


class EntryCommands:
    """Builds the commands for the cluster file of `source`. `blobs` collects the contents that must be staged first."""

    def __init__(self, view: View, sealer: BlobSealer, source: Source) -> None:
        assert view.cluster is not None
        self._view = view
        self._cluster = view.cluster
        self._sealer = sealer
        self._source = source
        self._principal = Principal(kind=PrincipalKind.SOURCE, name=source.name)
        self.blobs: list[Blob] = []

    def put(self, path: str, value: Any) -> Iterator[Input]:
        """Yield the commands that give an entry its value. Raises StackdError. The engine applies `nodes` itself."""
        (section, name), key, who, now = split_path(path), key_of(path), self._principal, self._view.now
        match section:
            case "settings" if name == "age_keys":
                yield from (inputs.AddFileKey(key=one, principal=who) for one in self._new_keys(value, self._cluster.file_keys))
            case "settings":
                yield inputs.UpdateCluster(principal=who, **self._setting(name, value))
            case "secrets" | "configs":
                yield from self._put_file(path, value)
            case "networks":
                yield from self.remove(path) if (old := self._view.networks.get(name)) and not old.stack else ()
                fields = fields_for(NetworkSpec, key, value)
                fields["pools"] = tuple(Pool(**one) for one in value["pools"])
                yield inputs.CreateNetwork(spec=NetworkSpec(name=name, **fields), principal=who)
            case "registries":
                if name != (usual := normalize_registry(name)):
                    raise Refused("registry.name.bad", f'this registry is called "{usual}"', hint="rename the entry")
                login = RegistryLogin(registry=name, **fields_for(RegistryLogin, key, value))
                yield inputs.SetLogin(registry=name, login=seal_login(login, self._sealer, now), principal=who)
            case "backup_targets":
                fields = fields_for(Repository, key, value)
                fields["variables"] = _variables(fields["variables"])
                repository = Repository(**fields)
                yield inputs.SetBackupTarget(name=name, target=seal_target(name, repository, self._sealer, now), principal=who)
            case "users":
                yield from self._put_user(path, value)
            case "sources":
                yield inputs.PutSource(source=self.source(name, value), principal=who, with_credentials=True)
            case "environments":
                yield from self._put_environment(name, value)

    def remove(self, path: str) -> Iterator[Input]:
        """Yield the commands for an entry that has left the file. Settings, labels and keys stay as they are."""
        (section, name), who = split_path(path), self._principal
        match section:
            case "secrets" | "configs" | "networks":
                yield inputs.RemoveObject(kind=_OBJECTS[section], name=name, principal=who)
            case "registries":
                yield inputs.SetLogin(registry=name, login=None, principal=who)
            case "backup_targets":
                yield inputs.SetBackupTarget(name=name, target=None, principal=who)
            case "users":
                yield inputs.RemoveUser(name=name, principal=who)
            case "sources":
                yield inputs.RemoveSource(name=name, principal=who)

    def source(self, name: str, value: Any) -> Source:
        """Build the record of a declared source. It may be on the leader's disk only if the cluster file is."""
        fields, own = source_fields(value), self._source
        if not value["git"] and replace(given := fields["credentials"], hook="") == NO_CREDENTIALS:
            fields["credentials"] = replace(unseal_credentials(own, self._sealer), hook=given.hook)
        request = PutSourceRequest(name=name, git=value["git"] or own.location, **fields)
        is_known = (known := self._view.sources.get(name)) is not None and known.location == request.git
        return updated_source(request, None, self._sealer, allow_local=is_known or not server_of(own.location))

    def _setting(self, name: str, value: Any) -> dict[str, Any]:
        match name:
            case "addresses":
                return fields_for(inputs.UpdateCluster, SETTINGS[name], value)
            case "allow":
                return {"allow": value, "disallow": self._cluster.allowed}
            case "backup":
                return {"backup": BackupSettings(**value, keep=CLUSTER_KEEP)} if value["to"] else {"no_backup": True}
            case "acme":
                return {"acme": self._acme(value)}
            case "ingress":
                fields = fields_for(inputs.IngressChanges, SETTINGS[name], value)
                fields |= {"middlewares": _middlewares(value["middlewares"]), "trust": value["trusted_proxies"]}
                fields |= {"entry_dns_add": value["entry_dns"], "entry_dns_remove": self._cluster.ingress.entry_dns}
                return {"ingress": inputs.IngressChanges(distrust=self._cluster.ingress.trusted_proxies, **fields)}
            case _:
                return {SETTINGS[name].field or name: value}

    def _acme(self, value: Any) -> Acme | None:
        """Return the ACME settings. Of the present ones, only the account is kept."""
        known = self._cluster.acme and replace(self._cluster.acme, roots=b"", dns_secret="")
        if known is not None and not value["eab_kid"]:
            known = replace(known, eab_key_id="", sealed_eab_key=b"")
        value = value | {"roots": value["roots"].encode(), "eab_key": value["eab_key"].decode(errors="replace")}
        return updated_acme_settings(
            ClusterRequest(**{f"acme_{name}": one for name, one in value.items()}), known, self._sealer
        )

    def _put_file(self, path: str, value: Any) -> Iterator[Input]:
        (section, name), data, who = split_path(path), value["file"], self._principal
        if (kind := _OBJECTS[section]) is ExternalKind.SECRET:
            digest = self._sealer.secret_digest(data)
            self.blobs.append(Blob(digest=digest, data=self._sealer.seal_blob(data, digest), sealed=True))
        else:
            self.blobs.append(Blob(digest=(digest := blob_digest(data)), data=data))
        file = FileManifest(name=name, digest=digest, labels=value["labels"], template=value["template_driver"])
        old = self._view.secrets.get(name) if kind is ExternalKind.SECRET else self._view.configs.get(name)
        if old is None or old.stack or old.template != file.template:
            yield from self.remove(path) if old is not None and not old.stack else ()
            yield inputs.CreateFile(kind=kind, file=file, principal=who)
        else:
            yield inputs.RelabelFile(kind=kind, name=name, labels=file.labels, version=old.version, principal=who)
            yield inputs.UpdateFile(kind=kind, file=file, principal=who)

    def _put_user(self, path: str, value: Any) -> Iterator[Input]:
        name = split_path(path)[1]
        limit = StackLimit(**fields_for(StackLimit, key_of(path), value)) if value["stacks"] is not None else None
        oidc = OidcBinding(issuer=value["issuer"], claims=value["claims"]) if value["issuer"] or value["claims"] else None
        if (old := self._view.users.get(name)) is not None and ((old.limit and not limit) or (old.oidc and not oidc)):
            yield from self.remove(path)  # certificates that were issued under a restriction must not outlive it
        yield inputs.PutUser(name=name, role=UserRole(value["role"]), principal=self._principal, limit=limit, oidc=oidc)

    def _put_environment(self, name: str, value: Any) -> Iterator[Input]:
        NamedEnvironment(name).check()
        old = next((one for one in self._cluster.environment_keys if one.name == name), EnvironmentKey(name=name))
        change, sources, users = ChangeEnvironmentKey(name=name, principal=self._principal), value["sources"], value["users"]
        yield from (replace(change, key=one) for one in self._new_keys(value["age_keys"], old.keys))
        yield replace(change, sources=sources, users=users)
        yield replace(change, sources=tuple({*old.sources} - {*sources}), users=tuple({*old.users} - {*users}), unbind=True)

    def _new_keys(self, text: bytes, present: Iterable[FileKey]) -> list[FileKey]:
        known = {one.recipient for one in present}
        listed = age.parse_identities(text.decode(errors="replace")) if text else ()
        return [seal_key(one, self._sealer, self._view.now) for one in listed if age.recipient_of(one) not in known]


def _variables(text: str) -> Pairs:
    """Parse lines of NAME=VALUE. An error quotes nothing, because the text is secret."""
    lines = list(assignments(text))
    if not all(value is not None and name in VARIABLES for _, name, value in lines):
        hint = f"use only {', '.join(sorted(VARIABLES))}"
        raise Refused("backup.target.bad", "variables must have lines of the form NAME=VALUE", hint=hint)
    return pairs({name: (value or "").rstrip() for _, name, value in lines})


def variable_warnings(entries: Entries) -> Iterator[WarningView]:
    """Warn of quotes and comments in the `variables` of valid backup targets. They stay, because a key may contain them."""
    for target, entry in entries_in(entries, BACKUP_TARGETS).items():
        for name, value in _variables(entry["variables"].decode()):
            if warning := literal_value_warning(value):
                message, hint = warning
                yield WarningView(message=f"backup_targets.{target}: {message.format(f'the value of {name}')}", hint=hint)


def _middlewares(data: bytes) -> Pairs:
    """Parse Traefik's dynamic configuration, or a mapping of its labels. An error quotes nothing: the file may be secret."""
    labels: dict[str, str] = {}
    with suppress(StackdError):
        tree = plain(parse(data, "middlewares", problems := Problems()))
        problems.raise_errors()
        has_labels = isinstance(tree, dict) and all(name.startswith(PREFIX) for name in tree)
        labels = {name: str(value) for name, value in tree.items()} if has_labels else labels_of_configuration(tree)
    if data and not labels:
        raise Refused("cluster.setting", "cannot read the middlewares", hint="define them in YAML, under http.middlewares")
    return pairs(labels)
