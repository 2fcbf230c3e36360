"""Each row of the table of plain keys leads from a stack file to Docker, and back."""

from __future__ import annotations

from dataclasses import replace

import pytest

from stackd.agent.executor.docker.adoption.compare import differences
from stackd.agent.executor.docker.engine.container_config import create_body
from stackd.base.records import decoder, encode
from stackd.spec.plain.table import OPT_IN_KEYS, PLAIN_KEYS
from stackd.spec.stack import TaskSpec
from stackd.takeover.compose import import_project
from stackd.takeover.container_types import PROJECT, SERVICE, Engine
from stackd.takeover.swarm_types import decode_response
from tests.support.builders.docker import a_context
from tests.support.builders.spec import as_yaml, load

SAMPLES = {
    "annotations": ({"team": "shop"}, "HostConfig.Annotations", {"team": "shop"}),
    "cgroup_parent": ("batch.slice", "HostConfig.CgroupParent", "batch.slice"),
    "umask": ("027", "HostConfig.Umask", 0o27),
    "cpu_rt_period": ("1ms", "HostConfig.CpuRealtimePeriod", 1000),
    "cpu_rt_runtime": (400, "HostConfig.CpuRealtimeRuntime", 400),
    "cpu_shares": ("512", "HostConfig.CpuShares", 512),
    "cpuset": (0, "HostConfig.CpusetCpus", "0"),
    "device_cgroup_rules": (["c 189:* rmw"], "HostConfig.DeviceCgroupRules", ["c 189:* rmw"]),
    "dns": (["10.0.0.9", "10.0.0.1"], "HostConfig.Dns", ["10.0.0.9", "10.0.0.1"]),
    "dns_opt": (["ndots:2"], "HostConfig.DnsOptions", ["ndots:2"]),
    "dns_search": ("example.com", "HostConfig.DnsSearch", ["example.com"]),
    "group_add": (["audio", 44], "HostConfig.GroupAdd", ["44", "audio"]),
    "hostname": ("mail", "Config.Hostname", "mail"),
    "init": (True, "HostConfig.Init", True),
    "isolation": ("hyperv", "HostConfig.Isolation", "hyperv"),
    "oom_kill_disable": (True, "HostConfig.OomKillDisable", True),
    "oom_score_adj": (-500, "HostConfig.OomScoreAdj", -500),
    "privileged": ("yes", "HostConfig.Privileged", True),
    "read_only": (True, "HostConfig.ReadonlyRootfs", True),
    "runtime": ("runsc", "HostConfig.Runtime", "runsc"),
    "shm_size": ("1g", "HostConfig.ShmSize", 1 << 30),
    "stdin_open": (True, "Config.OpenStdin", True),
    "stop_signal": ("SIGINT", "Config.StopSignal", "SIGINT"),
    "storage_opt": ({"size": "1G"}, "HostConfig.StorageOpt", {"size": "1G"}),
    "sysctls": (["net.core.somaxconn=9"], "HostConfig.Sysctls", {"net.core.somaxconn": "9"}),
    "tty": (True, "Config.Tty", True),
    "user": ("nobody", "Config.User", "nobody"),
    "working_dir": ("/srv", "Config.WorkingDir", "/srv"),
}
"""For each key, a value in a stack file, and the field and value that Docker must receive."""

IMAGE = {"Id": "sha256:1", "Config": {"User": "app", "WorkingDir": "/app", "StopSignal": "SIGQUIT"}}

each_key = pytest.mark.parametrize("name", [key.name for key in PLAIN_KEYS])


def task_of(settings):
    (service,) = load(
        as_yaml({"services": {"web": {"image": "nginx", "x-stackd": {"confirm": OPT_IN_KEYS}, **settings}}})
    ).spec.services
    return service.task


def sample_task(name):
    return task_of({name: SAMPLES[name][0]})


def request_for(task):
    return create_body(replace(a_context(), spec=task), "d", ())


def a_container(name=None):
    """Return a container as Docker reports it, with its defaults, and with the sample of the key `name`."""
    labels = {PROJECT: "shop", SERVICE: "web"}
    container = {
        "Id": "c" * 64,
        "Name": "/shop-web-1",
        "Image": IMAGE["Id"],
        "State": {"Running": True},
        "Config": {**IMAGE["Config"], "Image": "nginx", "Hostname": "c" * 12, "Tty": False, "Labels": labels},
        "HostConfig": {"NetworkMode": "default", "Runtime": "runc", "ShmSize": 64 << 20, "Dns": None, "Isolation": ""},
    }
    if name:
        section, field = SAMPLES[name][1].split(".")
        container[section][field] = SAMPLES[name][2]
    return container


def imported(container):
    engine = decode_response({"containers": [container], "images": [IMAGE]}, Engine)
    return import_project(engine, "shop").document["services"]["web"]


@each_key
def test_plain_key_is_stored_and_reaches_its_docker_field(name):
    task = sample_task(name)
    assert decoder(TaskSpec).decode(encode(task)) == task
    section, field = SAMPLES[name][1].split(".")
    with_key, without = (body.get(section, body) for body in map(request_for, (task, task_of({}))))
    assert with_key[field] == SAMPLES[name][2]
    assert with_key.keys() - without.keys() == {field}


@each_key
def test_plain_key_of_a_container_is_imported_to_the_same_spec(name):
    assert task_of(imported(a_container(name))) == sample_task(name)


@each_key
def test_takeover_keeps_only_a_container_that_has_the_plain_key(name):
    request = request_for(sample_task(name))
    assert differences(request, a_container(name), IMAGE) == ()
    assert differences(request, a_container(), IMAGE) == (name,)


@each_key
def test_takeover_reports_a_plain_key_that_only_the_container_has_unless_docker_chooses_it(name):
    expected = () if name in ("cgroup_parent", "hostname", "isolation", "runtime") else (name,)
    assert differences(request_for(task_of({})), a_container(name), IMAGE) == expected


def test_takeover_accepts_defaults_that_the_file_spells_out():
    task = task_of({"shm_size": "64m", "isolation": "default", "runtime": "runc", "init": False, "user": "app"})
    assert differences(request_for(task), a_container(), IMAGE) == ()


def test_import_omits_the_defaults_of_docker_and_of_the_image():
    assert imported(a_container()) == {"image": "nginx"}


def test_false_is_the_same_as_an_absent_key_except_for_init():
    assert task_of({"tty": False, "privileged": False}) == task_of({})
    assert request_for(task_of({"init": False}))["HostConfig"]["Init"] is False
