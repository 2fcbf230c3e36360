"""Admission of the steps of `stackd node reboot`. At most one node has a reboot under way."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.admit.inputs.nodes import RebootStep
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Node
from stackd.engine.state.nodes.absence import reboot_under_way
from stackd.engine.state.values.reboots import Reboot, RebootStage
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument

_DIGEST_LENGTH_MAX = 64

_PREVIOUS_STAGE = {
    RebootStage.REBOOTING: RebootStage.PREPARING,
    RebootStage.RETURNING: RebootStage.REBOOTING,
    RebootStage.FINISHED: RebootStage.RETURNING,
}

REBOOT_EVENTS = {
    RebootStage.PREPARING: "preparing a reboot",
    RebootStage.REBOOTING: "rebooting",
    RebootStage.RETURNING: "back from the reboot",
    RebootStage.FINISHED: "the reboot is finished",
    RebootStage.ABANDONED: "the reboot is abandoned",
}


def with_reboot(draft: Draft, node: Node, given: UpdateNode) -> Node:
    """Return a node with the step of a reboot that `given` takes. Raises Refusal if that step isn't the next one."""
    if given.reboot is None:
        present = reboot_under_way(draft, node.id)
        if present is None or given.availability is None:
            return node
        end = RebootStage.FINISHED if present.stage is RebootStage.RETURNING else RebootStage.ABANDONED
        return replace(node, reboot=replace(present, stage=end, at=draft.now))
    stage = given.reboot.stage
    if stage is RebootStage.PREPARING:
        return replace(node, reboot=_begin(draft, node, given.reboot))
    if node.reboot is not None and node.reboot.stage is stage:  # the client has missed the response
        return node
    if node.reboot is None or node.reboot.stage is not _PREVIOUS_STAGE.get(stage):
        message = f"cannot continue the reboot of {node_argument(draft, node.id)}: another command has changed the node"
        raise Refusal("node.reboot.changed", message, "see `stackd events` for who did that, and then repeat this command")
    reboot = replace(node.reboot, stage=stage, at=draft.now)
    if stage is RebootStage.REBOOTING:
        reboot = replace(reboot, boot=_boot_of(draft, node))
    if stage is RebootStage.RETURNING:
        return replace(node, reboot=reboot, availability=reboot.availability)
    return replace(node, reboot=reboot)


def _begin(draft: Draft, node: Node, step: RebootStep) -> Reboot:
    if len(step.command_digest) > _DIGEST_LENGTH_MAX:
        raise Refusal("spec.value.form", f"the digest of a reboot's command has over {_DIGEST_LENGTH_MAX} characters")
    for other in draft.nodes.values():
        if other.id != node.id and (reboot := reboot_under_way(draft, other.id)):
            name = node_argument(draft, other.id)
            message = f"cannot reboot {node_argument(draft, node.id)}: the reboot of {name} isn't finished"
            end = f"stackd node update --availability {reboot.availability} {name}"
            raise Refusal("node.reboot.busy", message, f"let `stackd node reboot` finish {name}, or end that with `{end}`")
    interrupted = reboot_under_way(draft, node.id)
    short_services = {name: running for name, running in step.short_services if draft.service_named(name) is not None}
    return Reboot(
        stage=RebootStage.PREPARING,
        at=draft.now,
        availability=interrupted.availability if interrupted else node.availability,
        boot=_boot_of(draft, node),
        command_digest=step.command_digest,
        short_services=tuple(sorted(short_services.items())),
    )


def _boot_of(view: View, node: Node) -> str:
    status = view.node_statuses.get(node.id)
    return status.description.boot if status is not None else ""
