"""When an anonymous volume becomes data, as far as the spec tells."""

from functools import partial

import pytest

from stackd.spec.stack import ContainerSpec, Lifecycle, Mount, MountType, TaskSpec
from stackd.spec.volumes.anonymous_volumes import Keeping, is_cache_server, keeping_of


@pytest.mark.parametrize(
    ("image", "target", "is_single", "under_swarm", "under_compose"),
    [
        ("wordpress", "/var/www/html", True, Keeping.ONCE_WRITTEN, Keeping.ONCE_WRITTEN),
        ("wordpress", "/var/www/html", False, Keeping.NEVER, Keeping.ALWAYS),
        ("postgres:16", "/var/lib/postgresql/data", True, Keeping.ONCE_FILLED, Keeping.ONCE_FILLED),
        ("postgres:16", "/var/lib/postgresql/data", False, Keeping.NEVER, Keeping.ALWAYS),
        ("spring", "/tmp", True, Keeping.NEVER, Keeping.NEVER),
        ("app", "/run/php", True, Keeping.NEVER, Keeping.NEVER),
        ("nginx", "/var/cache/nginx", True, Keeping.NEVER, Keeping.ALWAYS),
        ("redis:7", "/data", True, Keeping.NEVER, Keeping.ALWAYS),
    ],
)
def test_only_a_single_replica_departs_from_its_dialect(image, target, is_single, under_swarm, under_compose):
    container = ContainerSpec(image=image)
    keeping = partial(keeping_of, target=target, is_single=is_single, has_compose_restart=False)
    assert keeping(TaskSpec(container=container)) is under_swarm
    assert keeping(TaskSpec(container=container, lifecycle=Lifecycle.COMPOSE)) is under_compose


@pytest.mark.parametrize(("is_single", "keeping"), [(True, Keeping.ALWAYS), (False, Keeping.NEVER)])
def test_restart_keeps_the_volume_of_a_single_cache_server(is_single, keeping):
    spec = TaskSpec(container=ContainerSpec(image="redis:7"))
    assert keeping_of(spec, "/data", is_single=is_single, has_compose_restart=True) is keeping


@pytest.mark.parametrize(
    ("fields", "is_cache"),
    [
        ({}, True),
        ({"image": "valkey/valkey:8-alpine"}, True),
        ({"command": ("redis-server", "--maxmemory", "1gb", "--save", "", "--appendonly", "no")}, True),
        ({"command": ("sh", "-c", 'redis-server --save "" --port 6380')}, True),
        ({"command": ("redis-server", "--save", "60", "1")}, False),
        ({"command": ("sh", "-c", "redis-server --appendonly yes")}, False),
        ({"command": ("redis-server", "/etc/redis.conf")}, False),
        ({"env": ("REDIS_AOF_ENABLED=yes",)}, False),
        ({"mounts": (Mount(type=MountType.VOLUME, target="/data"),)}, False),
        ({"image": "redis-queue"}, False),
    ],
)
def test_redis_is_a_cache_without_a_mount_or_a_setting_for_saving(fields, is_cache):
    assert is_cache_server(ContainerSpec(**{"image": "redis:7", **fields})) is is_cache
