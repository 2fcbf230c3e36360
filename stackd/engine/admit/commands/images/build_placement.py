"""Admission of the moves of builds between the nodes of an automatic builder (design/builds)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import Applied, PlaceBuild, ReportBuilderLack
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.auto_builder import BuildPlacement
from stackd.engine.state.volumes.copies import node_argument


def place_build(draft: Draft, given: PlaceBuild) -> Applied:
    """Give a build to a node, and keep its source there."""
    build = draft.builds.get(given.build)
    if build is None or build.attempt != given.attempt or build.state is BuildState.BUILT:
        return Applied(changed=False)
    source = draft.sources.get(build.source)
    placement = build.placement or BuildPlacement()
    node = given.history.latest
    if source is None or not source.auto_builder or placement.node == node:
        return Applied(changed=False)
    former = draft.node_statuses.get(placement.node)
    if former is not None and former.state is NodeState.DOWN:
        placement = replace(placement, losses=placement.losses + 1)
    draft.put(replace(build, placement=replace(placement, node=node)))
    draft.put(replace(source, builder_history=given.history))
    if source.builder_history is None or source.builder_history.latest != node:
        draft.event("build.moved", source.name, f"the source now builds on {node_argument(draft, node)}")
    return Applied(changed=True)


def report_builder_lack(draft: Draft, given: ReportBuilderLack) -> Applied:
    """Take a build from a node that lacks something for it, or let that node have it again."""
    build = draft.builds.get(given.build)
    if build is None or build.placement is None or build.attempt != given.attempt:
        return Applied(changed=False)
    others = tuple(lack for lack in build.placement.lacks if lack.node != given.lack.node)
    if given.has_ended:
        placement = replace(build.placement, lacks=others)
    else:
        check_placed(build, given.lack.node)
        placement = replace(build.placement, node=NodeId(""), lacks=(*others, given.lack))
    draft.put(replace(build, placement=placement))
    return Applied(changed=True)


def check_placed(build: Build, node: NodeId) -> None:
    """Raise Refusal if a result comes from a node that no longer has the build. Users and named builders give no `node`."""
    if node and (build.placement is None or build.placement.node != node):
        raise Refusal("build.unwanted", f"cannot record the build of {build.subject}: it has moved to another builder")
