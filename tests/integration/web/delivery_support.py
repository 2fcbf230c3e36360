"""A simulated cluster with sources, environments and commits, for the tests in Chromium."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.api.agent.networks import INGRESS_FEATURE
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RaiseLevel, RegisterNode, ReportSource, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL, Source
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, SourceKind
from stackd.engine.state.values.environments import DeployEnvironment
from stackd.engine.state.values.pending_changes import PendingChange, SyncProgress
from stackd.manager.core.reply import accepted
from stackd.spec.stack import ContainerSpec, Dependency, Mount, MountType, Route, TaskSpec
from tests.support.builders.engine import BAD, a_spec, settings
from tests.support.builders.jobs import scheduled
from tests.support.builders.network import FRONT, a_spec_on
from tests.support.fakes.dashboard_cluster import a_recent_cluster

OLD, NEW, TOOLS, BROKEN = (start * 5 for start in ("a7e2ec61", "90f62384", "c2db5470", "888569c3"))
SUBJECTS = {OLD: "Cache the catalogue", NEW: "Add gift cards", TOOLS: "Add the wiki", BROKEN: "Upgrade the wiki"}
SUFFIXES = {"staging": "-staging", "production": ""}
TEXTS = "[...document.querySelectorAll('%s')].map(one => one.textContent)"


def networks(stack):
    return {"networks": (replace(FRONT, name=f"{stack}_front"),)} if stack.startswith("shop") else {}


def deploy(cluster, source, commit, stacks):
    """Deploy a commit with these services for each stack."""
    about = {"source": source, "label": commit, "author": "Ann", "subject": SUBJECTS[commit]}
    parts = [cluster.deployment(*services, stack=name, objects=networks(name), **about) for name, services in stacks.items()]
    environment = DeployEnvironment(name=source, suffix=SUFFIXES[source]) if source in SUFFIXES else parts[0].environment
    principal = Principal(kind=PrincipalKind.SOURCE, name=source)
    reply = cluster.submit(
        replace(parts[0], principal=principal, stacks=tuple(one.stacks[0] for one in parts), environment=environment)
    )
    cluster.submit(ReportSource(name=source, seen=commit, revision=accepted(reply).revision))
    cluster.rounds(20, SECOND)


def shop(name):
    data = Mount(type=MountType.VOLUME, source=f"{name}_data", target="/data")
    needs = (Dependency(service="db"),)
    return [
        (
            "web",
            replace(a_spec("shop:1"), networks=a_spec_on(f"{name}_front").networks),
            settings(2, routes=(Route(host=f"{name}.example.com", port=80),), depends_on=needs),
        ),
        ("db", TaskSpec(container=ContainerSpec(image="postgres:16", mounts=(data,))), settings()),
        ("report", a_spec("shop:1"), scheduled("")),
    ]


def waiting_at(*gates):
    """Return the progress of a source that has one change waiting at each gate."""
    changes = (PendingChange(stack=gate.stack, definition="", commit="", group="", gates=(gate,)) for gate in gates)
    return SyncProgress(pending=tuple(changes))


def a_cluster(stacks):
    """Build one stack, or several with staging, production, a waiting approval and a failed release."""
    cluster = a_recent_cluster(2)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    cluster.put(replace(cluster.view.cluster, name="example"))
    for number in (1, 2):
        features = (CLUSTER_NETWORKS_FEATURE, INGRESS_FEATURE, OVERLAY_FEATURE)
        described = cluster.view.node_statuses.get(f"node{number}").description
        described = replace(described, features=(*described.features, *features))
        cluster.submit(RegisterNode(id=f"node{number}", description=described, address=f"192.0.2.{number}"))
    cluster.submit(UpdateNode(id="node1", principal=SYSTEM, labels=((ENTRY_LABEL, "80:443"),)))
    for name in ("production", "staging", "tools")[:stacks]:
        fields = {"environment": name, "suffix": SUFFIXES[name]} if name in SUFFIXES else {}
        cluster.put(Source(name=name, kind=SourceKind.GIT, location="git@git.example.com:ops/apps.git", **fields))
    web = [("web", a_spec("app:1"), settings(2))]
    others = ["api", "blog", *(f"app{number}" for number in range(stacks))][: max(0, stacks // 2 - 2)]
    deploy(cluster, "production", OLD, {"shop": shop("shop")} | dict.fromkeys(others, web))
    if stacks > 1:
        deploy(cluster, "staging", NEW, {"shop-staging": shop("shop-staging")} | {f"{one}-staging": web for one in others})
        deploy(cluster, "tools", TOOLS, {"wiki": web, "grafana": web})
        deploy(cluster, "tools", BROKEN, {"wiki": [("web", a_spec(BAD), settings(2))], "grafana": web})
        cluster.put(
            replace(cluster.view.sources.get("production"), after="staging", after_time_ns=10 * SECOND, needs_approval=True)
        )
        cluster.submit(ReportSource(name="production", seen=NEW, revision=cluster.view.stacks.get("shop").revision))
        cluster.rounds(15, SECOND)
    return cluster
