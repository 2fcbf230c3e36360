"""Takes stack files with mirrors through the hazard gate and the plan, on a `MirrorCluster`."""

from __future__ import annotations

import json

from msgspec.structs import replace

from stackd.engine.admit.inputs import ApplyStacks, StageContent
from stackd.engine.state.values import Owner, Role
from stackd.manager.deploy.compose_keys import apply_compose_keys
from stackd.manager.deploy.hazard_gate import stops
from stackd.manager.deploy.plan import PlanOptions, make_plan
from stackd.manager.deploy.staging import prepare
from stackd.manager.sources.deciding.stack_drafts import StackDrafts
from stackd.security.keys import KEY_BYTES, RootKey
from tests.support.builders.engine import TEST_USER
from tests.support.builders.mirrors import MirrorCluster
from tests.support.builders.spec import load


def shop(size=None, *, top=None, **keys):
    """Return a stack whose database has the volume `shop_data`, and a mirror of `size`."""
    database = {"image": "postgres:16", "volumes": ["data:/var/lib/postgresql/data"], **keys}
    if size:
        database["x-stackd"] = {"volumes": {"mirror": size}}
    return json.dumps({"name": "shop", "services": {"db": database}, "volumes": {"data": {}}, "x-stackd": top or {}})


class FileCluster(MirrorCluster):
    """A `MirrorCluster` whose first nodes are managers, and that deploys stack files."""

    def __init__(self, nodes=3, managers=3, **options):
        super().__init__(nodes, **options)
        for node in sorted(self.view.nodes.values(), key=lambda node: node.id)[:managers]:
            self.put(replace(node, role=Role.MANAGER))

    def _prepare(self, text):
        spec = load(text, files={"password.txt": b"secret"}).spec
        prepared = prepare([(spec, Owner(file="stack.yaml"))], RootKey(bytes(KEY_BYTES)))
        prepared, notes, refusal = apply_compose_keys(self.view, [spec], prepared)
        assert refusal is None
        command = ApplyStacks(label="file", source="", stacks=prepared.manifests, principal=TEST_USER, ignored_keys=notes)
        return prepared, command

    def stops(self, text):
        prepared, command = self._prepare(text)
        return stops(self.view, prepared, command.ignored_keys, {}, {})

    def stops_of_commit(self, text):
        """Return the stops as a source finds them, which judges only the stacks that it takes for changed."""
        spec = load(text).spec
        prepared = {spec.name: self._prepare(text)[0]}
        options = {"keeps_images": True, "is_held": lambda _: False, "unchanged": {}, "file_hazards": {}}
        drafts = StackDrafts(self.view, "main", [spec], prepared, **options)
        return stops(self.view, drafts.gated, drafts.ignored, {}, {})

    def codes(self, text):
        return [violation.code for violation in self.stops(text)]

    def plan(self, text):
        prepared, command = self._prepare(text)
        options = PlanOptions(failures=True)
        return make_plan(self.store.freeze().view, self.store.fork(), prepared, command, asked=options)

    def apply(self, text):
        assert self.stops(text) == []
        prepared, command = self._prepare(text)
        self.submit(StageContent(specs=prepared.specs, blobs=prepared.blobs))
        reply = self.submit(command)
        assert not hasattr(reply, "code"), reply


def a_mirrored_shop(size="1GiB", **options):
    """Return a cluster in which `shop_db` runs on node 1, and has a whole mirror with node 2."""
    cluster = FileCluster(**options)
    cluster.apply(shop(size))
    cluster.until_whole("shop_data")
    assert cluster.pair("shop_data") == (1, 2)
    return cluster
