"""A service whose versions write to a volume."""

from msgspec.structs import replace

from stackd.spec.stack import Mount, MountType
from tests.support.builders.engine import a_spec
from tests.unit.engine.update.update_rule_support import Site


def a_site(source="data", replicas=1, **update):
    mounts = (Mount(type=MountType.VOLUME, source=source, target="/data"),)
    return Site(replicas, container={"mounts": mounts}, per_node_mounts=("/data",), **update)


def first_spec(site):
    spec = a_spec("v1")
    return replace(spec, container=replace(spec.container, **site.container))
