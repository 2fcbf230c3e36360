"""Two mounts overlap if any file can belong to both."""

import pytest

from stackd.engine.state.volumes.service_data import Data
from stackd.spec.stack import Mount, MountType


def folder(path, *real_paths):
    return Data.behind(Mount(type=MountType.BIND, source=path, target="/data"), "shop_db")._replace(real_paths=real_paths)


def volume(name, slot=0, **options):
    mount = Mount(type=MountType.VOLUME, source=name, target="/data", driver_options=tuple(options.items()))
    return Data.behind(mount, "shop_db", slot)


def share(name, server, path):
    return volume(name, type="nfs", o=f"addr={server},rw", device=f":{path}")


@pytest.mark.parametrize(
    ("one", "other", "is_same", "overlaps"),
    [
        (folder("/srv/pg"), folder("//srv/x/../pg/"), True, True),
        (folder("/srv/pg"), folder("/srv/pg/data"), False, True),
        (folder("/srv/pg"), folder("/srv/pg2"), False, False),
        (folder("/"), folder("/srv/pg"), False, True),
        (folder("/link", "/srv/pg"), folder("/srv/pg"), True, True),
        (folder("/link", "/srv/pg"), folder("/other", "/srv/pg/data"), False, True),
        (folder("/run/a.sock"), folder("/run/b.sock"), False, False),
        (volume("data"), volume("data"), True, True),
        (volume("data"), volume("data2"), False, False),
        (volume(""), volume(""), False, False),
        (volume("data-{{.Task.Slot}}", 2), volume("data-2"), True, True),
        (volume("data-{{.Task.Slot}}", 2), volume("data-{{.Task.Slot}}", 1), False, False),
        (volume("data", type="none", o="bind", device="/srv/pg"), folder("/srv/pg/data"), False, True),
        (share("a", "192.0.2.5", "/export"), share("b", "192.0.2.5", "/export/db"), False, True),
        (share("a", "192.0.2.5", "/export"), share("b", "192.0.2.6", "/export"), False, False),
    ],
)
def test_data_is_compared_by_what_it_leads_to(one, other, is_same, overlaps):
    assert one.is_same(other) is other.is_same(one) is is_same
    assert one.overlaps(other) is other.overlaps(one) is overlaps
