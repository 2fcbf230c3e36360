"""A move doesn't ask for another build of a service's image."""

from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from stackd.base.errors import Refused
from stackd.manager.volumes.moves import check_move, volume_group
from tests.unit.engine.volumes.task_data_support import NAMED, DataCluster


@pytest.mark.parametrize(("build_there", "is_refused"), [("sha256:a", False), ("sha256:b", True), (None, False)])
def test_a_move_is_refused_only_if_the_node_is_known_to_have_another_build(build_there, is_refused):
    cluster = DataCluster(2, checked=False).start(NAMED)
    (copy,) = cluster.view.copies_of(NAMED.source)
    (to,) = (node.id for node in cluster.view.nodes.values() if node.id != copy.node_id)
    builds = ((copy.node_id, "sha256:a"), *([(to, build_there)] if build_there else []))
    row = cluster.view.specs[cluster.service().spec]
    cluster.put(replace(row, spec=replace(row.spec, container=replace(row.spec.container, local_ids=builds))))
    with pytest.raises(Refused, match="another build") if is_refused else nullcontext():
        check_move(cluster.view, *volume_group(cluster.view, copy), to)
