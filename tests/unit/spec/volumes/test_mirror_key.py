"""The size in `x-stackd.volumes.mirror`, and the settings beside which a file can't have that key."""

import pytest

from stackd.manager.deploy.environments import as_preview
from tests.support.builders.spec import load, problem_of

VOLUMES = """
volumes:
  data: {}
  nfs: {driver_opts: {type: nfs, o: addr=nas, device: ":/data"}}
  disk: {driver_opts: {type: none, o: bind, device: /mnt/disk}}
  plugin: {driver: rexray}
  theirs: {external: true}
  slot: {name: "data-{{.Task.Slot}}"}
"""


def stack(mounts="[data:/data]", keys="mirror: 1GiB", more=""):
    return f"services:\n  db:\n    image: db\n    volumes: {mounts}\n    x-stackd: {{volumes: {{{keys}}}}}\n{more}{VOLUMES}"


def settings_of(text):
    return next(service.settings for service in load(text).spec.services if service.name == "db")


@pytest.mark.parametrize(("text", "size"), [("20GiB", 20 << 30), ("128m", 128 << 20), ("2T", 2 << 40), ("0.3g", 308 << 20)])
def test_a_size_is_rounded_up_to_mebibytes(text, size):
    assert settings_of(stack(keys=f"mirror: {text}")).mirror_bytes == size


@pytest.mark.parametrize("text", ["20", "0", "127MiB", "3TiB", "large"])
def test_other_sizes_are_refused(text):
    problem = problem_of(stack(keys=f"mirror: {text}"))
    assert (problem.code, problem.position.line) == ("spec.size.bad", 5)


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        (stack("[data:/data, /srv/files:/files]"), 4, "the host folder /srv/files would stay behind"),
        (stack("[data:/data, /scratch]"), 4, "the anonymous volume at /scratch would stay behind"),
        (stack("[slot:/data]"), 4, "data-{{.Task.Slot}} stands for a separate volume for each replica"),
        (stack("[nfs:/data]"), 4, "has a driver or `driver_opts`"),
        (stack("[disk:/data]"), 4, "has a driver or `driver_opts`"),
        (stack("[plugin:/data]"), 4, "has a driver or `driver_opts`"),
        (stack("[theirs:/data]"), 4, "the volume theirs is external"),
        (stack("[]"), 5, "it has no named volume"),
        (stack(keys="mirror: 1GiB, when_lost: empty"), 5, "`when_lost: empty` would replace the data"),
        (stack(more="    deploy: {mode: global}\n"), 5, "it is global"),
        (
            stack(more="  dump:\n    image: dump\n    volumes: [data:/data:ro, /srv/dumps:/dumps]\n"),
            8,
            "services.dump shares a volume with db, but cannot move with its mirror: the host folder /srv/dumps",
        ),
    ],
)
def test_what_could_not_move_with_the_mirror_is_refused_at_its_line(text, line, reason):
    problem = problem_of(text)
    assert (problem.code, problem.position.line) == ("spec.mirror.conflict", line)
    assert reason in problem.message


@pytest.mark.parametrize(
    "text",
    [
        stack("[data:/data, '/etc/app:/etc/app:ro', /var/run/docker.sock:/var/run/docker.sock, /etc/localtime:/etc/localtime]"),
        stack("[data:/data, /srv/logs:/var/log/nginx]"),
        stack("[data:/data, /srv/files:/files]", "mirror: 1GiB, host_folders: synced"),
        stack("[data:/data, /scratch]", "mirror: 1GiB, disposable: [/scratch]"),
        stack(more="  other:\n    image: other\n    volumes: [/srv/files:/files, nfs:/nfs]\n"),
    ],
)
def test_mounts_that_tie_no_member_to_a_node_are_allowed(text):
    assert settings_of(text).mirror_bytes == 1 << 30


def test_a_preview_has_no_mirror():
    (service,) = as_preview(load(stack()).spec, "abc").services
    assert service.settings.mirror_bytes == 0
