"""Tests of stored sources: stack ownership, credentials, suspension and removal."""

from __future__ import annotations

import random

import pytest

from stackd.base.time import SECOND, Duration, after
from stackd.engine.admit.commands.releases.deploy import apply_stacks
from stackd.engine.admit.inputs import (
    Applied,
    ApplyStacks,
    DeployEnvironment,
    PutSource,
    Rejected,
    RemoveSource,
    StageContent,
    SuspendSource,
)
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import drafting
from stackd.engine.state.model import Source, SpecRow
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.values import Owner, SealedCredentials, SourceKind
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.sources.moved_sources_support import INFRA

KEY = SealedCredentials(sealed=b"sealed", parts=("ssh key",))
WEB = ("web", a_spec(), settings(1))


def put_source(name: str = "infra", location: str = "https://git.test/one", **fields: object) -> PutSource:
    source = Source(name=name, kind=SourceKind.GIT, location=location, **fields)
    return PutSource(source=source, principal=TEST_USER)


def test_suspended_git_source_deploys_nothing_until_it_is_resumed() -> None:
    cluster = ToyCluster()
    cluster.submit(put_source())
    cluster.submit(SuspendSource(name="infra", principal=TEST_USER, reason="moving", span_ns=Duration(60 * SECOND)))
    suspension = cluster.view.sources.get("infra").suspension
    assert (suspension.reason, suspension.principal) == ("moving", TEST_USER)
    assert suspension.until == after(suspension.at, Duration(60 * SECOND))

    refused = cluster.deploy(WEB, source="infra", principal=INFRA)
    assert isinstance(refused, Rejected)
    assert refused.code == "source.suspended"
    assert not cluster.view.stacks

    cluster.submit(put_source(ref="main"))
    assert cluster.view.sources.get("infra").suspension == suspension, "updating the source must not resume it"
    resumed = SuspendSource(name="infra", principal=TEST_USER, resume=True)
    assert cluster.submit(resumed).changed
    assert not cluster.submit(resumed).changed
    assert isinstance(cluster.deploy(WEB, source="infra", principal=INFRA), Applied)


def test_stacks_of_a_removed_git_source_keep_running_and_can_be_deployed_manually() -> None:
    cluster = ToyCluster()
    cluster.submit(put_source())
    cluster.deploy(WEB, source="infra", principal=INFRA)
    cluster.submit(RemoveSource(name="infra", principal=TEST_USER))
    assert not cluster.view.sources
    assert cluster.view.stacks.get("shop").owner.source == ""
    assert cluster.view.service_named("shop_web") is not None
    assert isinstance(cluster.deploy(WEB), Applied)
    assert cluster.submit(RemoveSource(name="infra", principal=TEST_USER)).code == "source.not_found"


def test_adding_a_git_source_with_an_existing_name_is_rejected() -> None:
    cluster = ToyCluster()
    cluster.submit(put_source())
    refused = cluster.submit(PutSource(source=put_source(location="x").source, principal=TEST_USER, new=True))
    assert refused.code == "source.exists"
    assert cluster.view.sources.get("infra").location == "https://git.test/one"


def test_source_credentials_are_dropped_when_the_repository_changes() -> None:
    cluster = ToyCluster()
    given = put_source(credentials=KEY).source
    cluster.submit(PutSource(source=given, principal=TEST_USER, with_credentials=True))
    cluster.submit(put_source(ref="next"))
    assert cluster.view.sources.get("infra").credentials == KEY
    cluster.submit(put_source(location="https://git.test/other"))
    assert cluster.view.sources.get("infra").credentials is None


def test_stack_moves_to_another_git_source_only_with_the_adopt_flag() -> None:
    cluster = ToyCluster()
    cluster.submit(put_source())
    cluster.submit(put_source("other"))
    cluster.deploy(WEB, source="infra", principal=INFRA)
    refused = cluster.deploy(WEB, source="other", principal=INFRA)
    assert refused.code == "deploy.owner"
    assert "`stackd sync other --adopt`" in refused.hint
    assert isinstance(cluster.deploy(WEB, source="other", principal=INFRA, adopt=True), Applied)
    assert cluster.view.stacks.get("shop").owner.source == "other"
    assert cluster.deploy(WEB, source="infra", principal=INFRA).code == "deploy.owner"


def test_deploy_marks_only_changed_services_for_reconciliation() -> None:
    cluster = ToyCluster()
    stays, changes = ("db", a_spec("v1"), settings(1)), ("web", a_spec("v2"), settings(1))
    cluster.deploy(stays, WEB)
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(changes[1]), spec=changes[1]),)))
    services = tuple(
        ServiceManifest(name=name, spec=spec_digest(spec), settings=wanted) for name, spec, wanted in (stays, changes)
    )
    stack = StackManifest(name="shop", owner=Owner(file="shop.yaml"), services=services)
    with drafting(cluster.view, cluster.now, random.Random(1)) as draft:
        dirty = Dirty()
        apply_stacks(draft, dirty, ApplyStacks(label="next", stacks=(stack,), principal=TEST_USER))
        assert [draft.services[service].name for service in dirty.services] == ["shop_web"]


@pytest.mark.parametrize(
    ("fields", "first"),
    [({}, "`git push`"), ({"ref": "tags:v*"}, "push a release tag"), ({"kind": SourceKind.DIRECTORY}, "save it")],
)
@pytest.mark.parametrize("environment", ["", "production"])
def test_manual_deployment_over_a_sources_stack_is_first_pointed_at_the_source(fields, first, environment) -> None:
    cluster = ToyCluster()
    source = Source(**{"name": "infra", "kind": SourceKind.GIT, "location": "/srv/one", "environment": environment} | fields)
    cluster.submit(PutSource(source=source, principal=TEST_USER))
    cluster.deploy(WEB, source="infra", principal=INFRA, environment=DeployEnvironment(name=environment))
    refused = cluster.deploy(("web", a_spec("v2"), settings(1)), environment=DeployEnvironment(name=""))
    assert refused.code == ("environment.conflict" if environment else "deploy.owner")
    assert refused.hint.index(first) < refused.hint.index("--adopt")
