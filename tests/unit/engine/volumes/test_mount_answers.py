"""Records what each rule about data says for each kind of mount. The rules differ, and deployed files rely on each answer.

In the tables, `x` is yes, `w` is yes unless the mount is read-only, and `.` is no.
"""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.cli.commands.takeover.from_swarm import is_stateful
from stackd.engine.admit.commands.services.one_offs import _node_constraint
from stackd.engine.slots.nodes.task_moves import drains_start_first
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.image_pins import describe_data
from stackd.engine.state.services.restart_rules import has_movable_data
from stackd.engine.state.volumes.disposable import disposable_targets, writes_only_disposable
from stackd.engine.state.volumes.persistent_volumes import host_folders, writable_mounts
from stackd.engine.state.volumes.service_data import Data, ServiceData
from stackd.engine.state.volumes.task_data import pinning_data
from stackd.engine.state.volumes.written_directories import written_directories
from stackd.engine.update.standby import lockable_sources
from stackd.launch.application import Service as LaunchedService
from stackd.launch.sharing import data_mounts
from stackd.manager.control.one_offs import _shared_volume_warning
from stackd.manager.rebuild.gaps import _service_gaps
from stackd.spec import defaults
from stackd.spec.canary_conflicts import canary_conflicts
from stackd.spec.document import Located, MountDocument, ServiceDocument, StackDocument, VolumeDocument
from stackd.spec.stack import ContainerSpec, Mount, MountType
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind
from tests.support.builders.engine import a_spec, settings
from tests.unit.engine.volumes.task_data_support import COMPOSE, DataCluster
from tests.unit.engine.volumes.unless_data_support import SAFE

NFS = (("device", ":/export"), ("type", "nfs"))


def volume(source, target="/data", **fields):
    return Mount(type=MountType.VOLUME, source=source, target=target, **fields)


def bind(source, target="/data", **fields):
    return Mount(type=MountType.BIND, source=source, target=target, **fields)


MOUNTS = {
    "tmpfs": Mount(type=MountType.TMPFS, target="/data"),
    "image": Mount(type=MountType.IMAGE, source="assets", target="/data"),
    "pipe": Mount(type=MountType.NPIPE, source="pipe", target="/data"),
    "cluster-volume": Mount(type=MountType.CLUSTER, source="shop_data", target="/data"),
    "anonymous": volume(""),
    "anonymous-cache": volume("", "/cache"),
    "named": volume("shop_data"),
    "named-cache": volume("shop_data", "/cache"),
    "named-like-socket": volume("shop_php.sock"),
    "seeded": volume("shop_data", seeded_from="./data", content="0" * 64),
    "per-slot": volume("shop_{{.Task.Slot}}"),
    "per-task": volume("shop_{{.Task.ID}}"),
    "per-task-name": volume("shop_{{.Task.Name}}"),
    "per-task-on-nfs": volume("shop_{{.Task.ID}}", driver_options=NFS),
    "on-nfs": volume("shop_data", driver_options=NFS),
    "on-device": volume("shop_data", driver_options=(("device", "/srv/db"), ("o", "bind"), ("type", "none"))),
    "plugin": volume("shop_data", driver="rexray"),
    "from-git": bind("./html", content="0" * 64, read_only=True),
    "log-folder": bind("/srv/logs", "/var/log/nginx"),
}
"""The rows that aren't named after the source of a bind mount."""


def deployed(mount, **dialect):
    """Return the state of a start-first service with this mount, after its node has reported its data.

    The mount is added to the stored spec, because no simulated node would accept some of them.
    """
    cluster = DataCluster(1, checked=False)
    cluster.run(a_spec(**dialect), settings(update=SAFE))
    row = cluster.view.specs[cluster.service().spec]
    spec = replace(row.spec, container=ContainerSpec(image="v1", mounts=(mount,)))
    cluster.put(replace(row, spec=spec))
    cluster.until(cluster.running)
    return cluster.view, cluster.service(), spec


def meanings(mount):
    _, _, spec = swarm = deployed(mount)
    compose = deployed(mount, **COMPOSE)
    return {
        "pins": pinning_data(*swarm, 1),
        "compose-pins": pinning_data(*compose, 1),
        "exclusive": ServiceData.of(*swarm).exclusive,
        "compose-exclusive": ServiceData.of(*compose).exclusive,
        "stops-first": ServiceData.of(*swarm).unshared_volumes,
        "disposable": disposable_targets(*compose),
        "needed": not writes_only_disposable(*compose),
        "written": writable_mounts(spec),
        "folder": host_folders(spec),
    }


def decisions(mount):
    view, service, spec = deployed(mount)
    return {
        "no-canary": list(canary_conflicts(spec, service.settings.mode)),
        "no-move": not drains_start_first(SlotSet(Draft(view, view.now, None), service, None)),
        "keeps-tag": describe_data(view, service, service.settings, spec),
        "stateful": is_stateful(spec),
        "lock": lockable_sources(service.settings, spec),
        "movable": has_movable_data(spec, service.settings),
        "writers": list(written_directories(service, spec, "node1")),
        "run-beside": _node_constraint(view, service, spec),
        "run-warns": _shared_volume_warning(view, service),
        "gap": list(_service_gaps(view, SimpleNamespace(view=view))),
        "claimed": Data.behind(mount, service.name).name,
    }


def file_rules(mount):
    written = MountDocument(type=mount.type.value, source=mount.source, target=mount.target, read_only=mount.read_only)
    service = ServiceDocument(name="web", path="services.web", image="v1", volumes=(Located("", written, None),))
    volumes = {mount.source: VolumeDocument(driver=mount.driver, driver_opts=dict(mount.driver_options))}
    stack = StackDocument(services={"web": service}, volumes=volumes)
    filled = defaults._filled(service, stack, as_compose=False, is_tier=True)
    update = filled.deploy.update_config
    return {
        "written": defaults._written_mounts(service),
        "no-rollback": update is None,
        "stops-first": update is None or not update.order,
        "local-folders": filled.extension.host_folders,
        "member": filled.extension.group,
        "database": defaults._may_be_database(service, stack),
        "launch-asks": data_mounts(LaunchedService(service, None, [written])),
    }


MEANINGS = """
                     pins compose-pins exclusive compose-exclusive stops-first disposable needed written folder
tmpfs                .    .            .         .                 .           .          .      .       .
image                .    .            .         .                 .           .          w      w       .
pipe                 .    .            .         .                 .           .          w      w       .
cluster-volume       .    .            .         .                 .           .          w      w       .
anonymous            .    x            .         x                 .           .          x      w       .
anonymous-cache      .    .            .         x                 .           x          .      w       .
named                x    x            w         w                 x           .          w      w       .
named-cache          x    x            w         w                 x           .          w      w       .
named-like-socket    x    x            w         w                 x           .          w      w       .
seeded               x    x            w         w                 x           .          w      w       .
per-slot             x    x            w         w                 x           .          w      w       .
per-task             .    .            .         .                 .           .          w      w       .
per-task-name        .    .            .         .                 .           .          w      w       .
per-task-on-nfs      .    .            .         .                 .           .          w      w       .
on-nfs               .    .            w         w                 .           .          w      w       .
on-device            x    x            w         w                 x           .          w      w       .
plugin               .    .            w         w                 .           .          w      w       .
from-git             .    .            .         .                 .           .          .      .       .
log-folder           .    .            w         w                 .           x          .      w       x
/srv/db              .    w            w         w                 .           .          w      w       x
./db                 .    .            .         .                 .           .          w      w       x
/srv/{{.Task.ID}}    .    .            .         .                 .           .          w      w       x
/srv/php.sock        .    .            .         .                 .           .          .      w       .
/var/run/docker.sock .    .            .         .                 .           .          .      w       .
/run                 .    .            .         .                 .           .          w      w       .
/run/lock            .    .            .         .                 .           .          w      w       .
/run/../srv          .    w            w         w                 .           .          w      w       x
/dev/dri             .    .            .         .                 .           .          w      w       .
/proc                .    .            .         .                 .           .          w      w       .
/processed           .    w            w         w                 .           .          w      w       x
/etc/localtime       .    .            .         .                 .           .          w      w       .
/etc/timezone        .    .            .         .                 .           .          w      w       .
/var/lib/docker      .    .            .         .                 .           .          w      w       .
/                    .    .            .         .                 .           .          w      w       .
/tmp                 .    .            .         .                 .           .          w      w       x
/tmp/db              .    w            w         w                 .           .          w      w       x
/var/log/            .    .            .         .                 .           .          w      w       x
"""

DECISIONS = """
                     no-canary no-move keeps-tag stateful lock movable writers run-beside run-warns gap claimed
tmpfs                .         .       .         .        .    .       .       .          .         .   .
image                .         w       .         .        w    w       .       .          .         .   .
pipe                 .         w       .         .        w    w       .       .          .         .   .
cluster-volume       w         w       w         .        w    w       .       .          .         .   x
anonymous            .         w       w         .        .    .       .       .          .         .   .
anonymous-cache      .         w       .         .        .    .       .       .          .         .   .
named                w         x       w         w        w    .       w       .          w         .   x
named-cache          w         x       .         w        w    .       w       .          w         .   x
named-like-socket    w         x       w         w        .    .       w       .          w         .   x
seeded               w         x       w         w        w    .       w       .          w         .   x
per-slot             w         x       w         w        w    .       .       .          w         .   x
per-task             w         w       w         w        .    .       .       .          w         .   .
per-task-name        w         w       w         w        .    .       .       .          w         .   x
per-task-on-nfs      w         w       w         w        .    w       .       .          w         .   x
on-nfs               w         w       w         w        w    w       w       .          w         .   x
on-device            w         x       w         w        w    .       w       .          w         .   x
plugin               w         w       w         w        w    w       w       .          w         .   x
from-git             .         .       .         .        .    .       .       .          .         .   .
log-folder           w         w       .         w        w    w       w       x          .         .   x
/srv/db              w         w       w         w        w    w       w       x          .         .   x
./db                 w         w       w         w        w    w       .       x          .         w   x
/srv/{{.Task.ID}}    w         w       w         w        .    w       .       x          .         w   x
/srv/php.sock        w         w       .         w        .    w       .       x          .         w   .
/var/run/docker.sock .         w       .         .        .    w       .       x          .         .   .
/run                 w         w       .         w        w    w       .       x          .         .   x
/run/lock            w         w       .         .        w    w       .       x          .         .   x
/run/../srv          w         w       w         .        w    w       w       x          .         .   x
/dev/dri             w         w       .         .        w    w       .       x          .         .   .
/proc                w         w       .         .        .    w       .       x          .         .   x
/processed           w         w       w         w        w    w       w       x          .         .   x
/etc/localtime       w         w       .         w        .    w       .       x          .         .   x
/etc/timezone        w         w       .         w        .    w       .       x          .         w   x
/var/lib/docker      w         w       .         w        w    w       .       x          .         w   x
/                    w         w       .         w        w    w       .       x          .         w   x
/tmp                 w         w       w         w        w    w       .       x          .         .   x
/tmp/db              w         w       w         w        w    w       w       x          .         .   x
/var/log/            w         w       w         w        w    w       .       x          .         w   x
"""

FILE_RULES = """
                     written no-rollback stops-first local-folders member database launch-asks
tmpfs                .       .           .           .             .      .        .
image                w       w           w           .             w      w        .
pipe                 w       w           w           .             w      w        .
cluster-volume       w       w           w           .             w      w        .
anonymous            w       w           x           .             w      w        x
anonymous-cache      w       .           .           .             w      .        x
named                w       w           x           .             w      w        x
named-cache          w       .           .           .             w      .        x
named-like-socket    w       w           x           .             w      .        x
seeded               w       w           x           .             w      w        x
per-slot             w       w           x           .             w      w        x
per-task             w       w           x           .             w      w        x
per-task-name        w       w           x           .             w      w        x
per-task-on-nfs      w       w           x           .             .      w        x
on-nfs               w       w           x           .             .      w        x
on-device            w       w           x           .             w      w        x
plugin               w       w           x           .             .      w        x
from-git             .       .           .           .             .      .        .
log-folder           w       .           .           w             w      .        w
/srv/db              w       w           w           w             w      w        w
./db                 w       w           w           w             w      w        w
/srv/{{.Task.ID}}    w       w           w           w             w      w        w
/srv/php.sock        w       w           w           w             .      .        w
/var/run/docker.sock w       w           w           w             .      .        w
/run                 w       w           w           w             w      w        w
/run/lock            w       w           w           w             w      w        w
/run/../srv          w       w           w           w             w      w        w
/dev/dri             w       w           w           w             w      w        w
/proc                w       w           w           w             w      w        w
/processed           w       w           w           w             w      w        w
/etc/localtime       w       w           w           w             w      w        w
/etc/timezone        w       w           w           w             w      w        w
/var/lib/docker      w       w           w           w             w      w        w
/                    w       w           w           w             w      w        w
/tmp                 w       w           w           w             w      w        w
/tmp/db              w       w           w           w             w      w        w
/var/log/            w       w           w           w             w      w        w
"""


def answers(ask, name):
    mount = MOUNTS.get(name) or bind(name)
    writable = ask(mount)
    read_only = ask(replace(mount, read_only=True))
    signs = {(True, True): "x", (True, False): "w", (False, False): "."}
    return {rule: signs[bool(writable[rule]), bool(read_only[rule])] for rule in writable}


def rows(ask, table):
    rules, *lines = map(str.split, table.strip().splitlines())
    for name, *signs in lines:
        yield pytest.param(ask, name, dict(zip(rules, signs, strict=True)), id=f"{ask.__name__}-{name}")


@pytest.mark.parametrize(
    ("ask", "name", "recorded"), [*rows(meanings, MEANINGS), *rows(decisions, DECISIONS), *rows(file_rules, FILE_RULES)]
)
def test_each_rule_gives_its_recorded_answer_for_a_mount(ask, name, recorded):
    assert answers(ask, name) == recorded


@pytest.mark.parametrize("table", [MEANINGS, DECISIONS, FILE_RULES], ids=["meanings", "decisions", "file_rules"])
def test_a_table_has_every_kind_of_mount(table):
    names = [line.split()[0] for line in table.strip().splitlines()[1:]]
    assert {mount_kind(MOUNTS.get(name) or bind(name)) for name in names} == set(MountKind)
