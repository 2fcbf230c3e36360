"""Runs the cluster's own admission on an empty state in memory, for `stackd validate` and `stackd import repo`.

What only a real cluster has is assumed to be in order: rights, nodes, images, external objects and the values of secrets.

See design/stack-files.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Container, Iterable, Iterator, Sequence

from msgspec.structs import replace

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.base.ids import BlobDigest
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import Instant
from stackd.engine.admit import inputs
from stackd.engine.forecast import forecast
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import Blob, CertificateAuthority, Source
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.store import Store
from stackd.engine.state.values import SYSTEM, Owner, Principal, PrincipalKind, SourceKind
from stackd.gitops.conflicts.shared_objects import undefined_externals
from stackd.manager.deploy.compose_keys import apply_compose_keys
from stackd.manager.deploy.environments import deploy_environment
from stackd.manager.deploy.possible_migrations import all_migration_hazards
from stackd.manager.deploy.route_networks import with_route_networks
from stackd.manager.deploy.split_folders import split_folder_hazards
from stackd.manager.deploy.staging import prepare
from stackd.manager.sources.dry_run import approved_copy, refused_stacks
from stackd.manager.views.hazards.definitions import written_definition
from stackd.manager.views.hazards.finders import hazards_of
from stackd.spec.cluster_file.read import ClusterFile
from stackd.spec.env.commit_id import COMMIT_VARIABLE
from stackd.spec.env.encrypted import split_key
from stackd.spec.env.interpolate import UNSET
from stackd.spec.hazards import distinct
from stackd.spec.load import LoadedStack
from stackd.spec.named_environment import HOST_VARIABLE, NO_ENVIRONMENT, NUMBER_VARIABLE, NamedEnvironment
from stackd.spec.stack import External, ExternalKind, NetworkSpec, StackSpec
from stackd.spec.stack.digest import blob_digest

_SOURCE, _COMMIT = "(checkout)", "HEAD"

_SET_BY_SOURCES = (COMMIT_VARIABLE, HOST_VARIABLE, NUMBER_VARIABLE)
"""The source that deploys, with a name that no cluster file can declare, and its commit."""

_CONTENT = b"unknown"


class _NoKey:
    """Leaves secrets unencrypted, because the state is never stored or shown. Implements `SecretSealer`."""

    def secret_digest(self, data: bytes) -> BlobDigest:
        return blob_digest(b"secret " + data)

    def seal_blob(self, data: bytes, digest: BlobDigest) -> bytes:
        return data


class EmptyCluster:
    """A new cluster without nodes, and with one git source."""

    def __init__(self, now: Instant) -> None:
        self._store, self._key = Store(), _NoKey()
        self._source = Source(name=_SOURCE, kind=SourceKind.GIT, location="/", manages_cluster=True, needs_approval=True)
        authority = CertificateAuthority(
            cluster="", root_pem=b"", issuer="", sealed_key=b"", sealed_secrets=b"", created_at=now
        )
        setup = (
            inputs.FullPass(),
            inputs.RaiseLevel(level=FEATURE_LEVEL),
            inputs.CreateAuthority(authority=authority, principal=SYSTEM),
            inputs.UpdateCluster(disallow=(HOST,), principal=SYSTEM),
            inputs.PutSource(source=self._source, principal=SYSTEM, with_credentials=True),
        )
        for reply in forecast(self._store, setup, now, ahead=False).replies:
            if isinstance(reply, inputs.Rejected):
                raise StackdError(reply.code, reply.message, hint=reply.hint or None)
        self._store = approved_copy(self._store, _SOURCE, _COMMIT)
        self._granted: dict[tuple[str, ...], Store] = {}

    def declare(self, file: ClusterFile) -> list[Problem]:
        """Apply the valid entries of a cluster file, and return the errors of the others and any warnings."""
        from stackd.manager.sources.cluster_file import draft, stand_ins  # lazy import: it brings most of the manager
        from stackd.security.keys import RootKey

        key, problems = RootKey.generate(), list(stand_ins.undeclared_warnings(file))
        try:
            entries = stand_ins.without_secrets(file)
        except SpecErrors as error:
            return [*error.problems, *problems]
        while True:  # the cluster stops at the first entry that it refuses
            completed = dataclasses.replace(file, entries=stand_ins.with_referenced(entries))
            try:
                self._store = draft.draft_cluster(self._store, key, self._source, _COMMIT, completed).after
                self._granted.clear()
                return problems
            except SpecErrors as error:
                problems += error.problems
            others = {path: value for path, value in entries.items() if file.positions[path] != problems[-1].position}
            if len(others) == len(entries):
                return problems
            entries = others

    def split_folder_errors(self, stacks: Sequence[LoadedStack]) -> list[Problem]:
        """Return an error for each writable folder of which several stacks would get their own copies."""
        splits = split_folder_hazards(self._store.view, _SOURCE, stacks)
        return [stack.error_of(hazard) for stack in stacks for hazard in splits.get(stack.spec.name, ())]

    def hazard_errors(self, stack: LoadedStack, needed: Container[str]) -> list[Problem]:
        """Return an error for each hazard that a stack has in any cluster, or a warning if a source may settle it.

        `needed` has the stacks that others need.
        """
        hazards = distinct((*stack.hazards, *hazards_of(self._store.view, written_definition(stack.spec, _SOURCE))))
        if stack.spec.name in needed:
            hazards += all_migration_hazards(stack.spec)
        problems = []
        for hazard in hazards:
            problem = stack.error_of(hazard)
            if hazard.code == UNSET and hazard.subject in _SET_BY_SOURCES:
                problem = dataclasses.replace(problem, severity="warning")
            problems.append(problem)
        return problems

    def refusals(
        self,
        stacks: Sequence[LoadedStack],
        environment: NamedEnvironment = NO_ENVIRONMENT,
        created: Iterable[External] = (),
        allowed: Iterable[str] = (HOST,),
    ) -> dict[str, Problem]:
        """Return why each stack would be refused if `stacks` were deployed together, by name. The cluster stays as it is.

        The objects in `created` exist beforehand, as do the external ones that none of the stacks defines. `allowed` is
        the host access that an admin has granted.
        """
        store = self._with_access(tuple(allowed)).fork()
        loaded = {one.spec.name: one for one in stacks}
        specs = [without_secrets(one.spec) for one in loaded.values()]
        existing = dict.fromkeys((*created, *undefined_externals(specs)))
        if existing:
            forecast(store, [command for one in existing for command in self._creation(one)], store.view.now, ahead=False)
        prepared = prepare(((one, Owner(source=_SOURCE, file=loaded[one.name].file)) for one in specs), self._key)
        prepared = with_route_networks(store.view, specs, prepared)
        keys = apply_compose_keys(store.view, specs, prepared)  # `LoadedStack.unsupported_keys` lists what this refuses
        command = inputs.DeployCommit(
            label=_COMMIT,
            source=_SOURCE,
            stacks=keys.prepared.manifests,
            principal=Principal(kind=PrincipalKind.SOURCE, name=_SOURCE),
            ignored_keys=keys.ignored,
            environment=deploy_environment(store.view, specs, environment),
        )
        refused = refused_stacks(store, keys.prepared, command)
        causes = {name: why for name, why in refused.items() if why.code != "deploy.external.missing"} or refused
        damaged = {name: problem for name, one in loaded.items() for problem in _damaged_secrets(one.spec)}
        return {name: _located(why, loaded[name]) for name, why in causes.items()} | damaged

    def _with_access(self, allowed: tuple[str, ...]) -> Store:
        """Return the state after an admin has granted this host access. Don't change it: it serves the next stack too."""
        if allowed not in self._granted:
            store = self._store.fork()
            grants = [inputs.UpdateCluster(allow=(entry,), principal=SYSTEM) for entry in allowed]
            forecast(store, grants, store.view.now, ahead=False)
            self._granted[allowed] = store
        return self._granted[allowed]

    def _creation(self, external: External) -> Iterator[inputs.Input]:
        if external.kind is ExternalKind.NETWORK:
            yield inputs.CreateNetwork(spec=NetworkSpec(name=external.name), principal=SYSTEM)
            return
        blob = Blob(digest=blob_digest(_CONTENT), data=_CONTENT)
        if external.kind is ExternalKind.SECRET:
            digest = self._key.secret_digest(_CONTENT)
            blob = Blob(digest=digest, data=self._key.seal_blob(_CONTENT, digest), sealed=True)
        yield inputs.StageContent(blobs=(blob,))
        yield inputs.CreateFile(kind=external.kind, file=FileManifest(name=external.name, digest=blob.digest), principal=SYSTEM)


def without_secrets(stack: StackSpec) -> StackSpec:
    """Give a stack's encrypted secrets a stand-in value, so that it can be planned without a key."""
    secrets = (
        replace(one, data=_CONTENT, encrypted="", from_variables=False) if one.encrypted else one for one in stack.secrets
    )
    return replace(stack, secrets=tuple(secrets), variable_files=())


def _damaged_secrets(stack: StackSpec) -> Iterator[Problem]:
    files = [(file.data, file.path, "") for file in stack.variable_files]
    secrets = (secret for secret in stack.secrets if secret.encrypted and not secret.from_variables)
    files += [(secret.data, *split_key(secret.encrypted)) for secret in secrets]
    for data, path, value in files:
        from stackd.security.sops.secret_value import check_encrypted  # lazy import: most stacks need no cryptography

        try:
            check_encrypted(data, path, value)
        except StackdError as error:
            yield Problem(error.code, error.message, error.position or Position(path), error.hint)


def _located(refusal: inputs.Rejected, stack: LoadedStack) -> Problem:
    position = stack.sources.position(refusal.violations[0].key) if refusal.violations else None
    hint = refusal.hint.replace(_SOURCE, "NAME")  # a command needs the name of the user's own source
    return Problem(refusal.code, refusal.message, position or Position(stack.file), hint or None)
