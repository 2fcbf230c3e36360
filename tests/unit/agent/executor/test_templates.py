"""Template expansion in a task's settings, configs and secrets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.templates import expand_templates, render_file
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import BlobDigest
from stackd.engine.state.values import NodeDescription
from stackd.spec.env.encrypted import variables
from stackd.spec.stack import ContainerSpec, FileRef, GenericResource, Mount, MountType, Port
from tests.support.builders.docker import a_context

NODE = NodeDescription(hostname="host-1", os="linux", arch="x86_64")


def filled(**container: Any) -> ContainerSpec:
    return expand_templates(a_context(**container), NODE).spec.container


def a_task(*, files: Mapping[str, bytes], slot: int = 3, **more: Any) -> TaskContext:
    context = a_context(files=files, **more)
    assignment = msgspec.structs.replace(context.assignment, slot=slot, service_labels=(("tier", "front"),))
    return TaskContext(assignment, context.spec, context.files)


def a_template(name: str) -> FileRef:
    return FileRef(source=name, target=name, digest=BlobDigest(name), template="golang")


def test_templates_can_use_service_and_node_fields() -> None:
    context = a_task(files={}, env=("A={{.Service.ID}} {{.Service.Name}} {{.Service.Labels.tier}}", "B={{.Node.ID}}"))
    env = expand_templates(context, NODE).spec.container.env
    assert env == (f"A={context.assignment.service_id} shop_web front", f"B={context.assignment.node_id}")
    (node,) = filled(env=("A={{.Node.Hostname}} {{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}",)).env
    assert node == "A=host-1 linux/x86_64"


def test_task_slot_template_gives_each_slot_its_own_volume() -> None:
    mount = Mount(type=MountType.VOLUME, source="data-{{.Task.Slot}}", target="/data/{{.Task.Slot}}")
    sources = {
        expand_templates(a_task(files={}, slot=slot, mounts=(mount,)), NODE).spec.container.mounts[0].source
        for slot in (1, 2, 3)
    }
    assert sources == {"data-1", "data-2", "data-3"}


def test_task_port_template_expands_to_the_port_to_listen_on() -> None:
    context = a_task(files={}, env=("PORT={{.Task.Port}}",))
    spec = msgspec.structs.replace(context.spec, ports=(Port(target=80, published=8080), Port(target=443, published=8443)))
    context = TaskContext(context.assignment, spec, {})
    assert expand_templates(context, NODE).spec.container.env == ("PORT=80",)
    assert expand_templates(context, NODE, port=20_001).spec.container.env == ("PORT=20001",)
    with pytest.raises(TaskFault, match="Port"):
        filled(env=("PORT={{.Task.Port}}",))


def test_task_slot_template_of_a_global_task_is_the_node_id() -> None:
    context = a_task(files={}, slot=0, hostname="{{.Task.Slot}}")
    assert expand_templates(context, NODE).spec.container.hostname == context.assignment.node_id


def test_templates_are_expanded_in_volume_labels_and_driver_options() -> None:
    mount = Mount(
        type=MountType.VOLUME,
        source="v",
        target="/v",
        labels=(("of", "{{.Service.Name}}"),),
        driver_options=(("device", ":/{{.Task.Slot}}"),),
    )
    (made,) = expand_templates(a_task(files={}, mounts=(mount,)), NODE).spec.container.mounts
    assert (made.labels, made.driver_options) == ((("of", "shop_web"),), (("device", ":/3"),))


def test_templates_are_not_expanded_in_commands_labels_or_variable_names() -> None:
    made = filled(command=("{{.X}}",), labels=(("a", "{{.X}}"),), env=("{{.X}}=1", "BARE"))
    assert (made.command, made.labels, made.env) == (("{{.X}}",), (("a", "{{.X}}"),), ("{{.X}}=1", "BARE"))


@pytest.mark.parametrize("container", [{"env": ("A={{.Nothing}}",)}, {"hostname": "{{"}])
def test_invalid_template_raises_a_fault_that_names_the_setting(container: dict[str, Any]) -> None:
    with pytest.raises(TaskFault, match=r"(A|hostname): template: ") as fault:
        filled(**container)
    assert fault.value.code == "agent.template"


def test_generic_resources_are_exposed_as_environment_variables() -> None:
    context = a_context(env=("A=1",))
    given = (GenericResource(kind="gpu", names=("g1", "g2")), GenericResource(kind="ssd", amount=3))
    context = TaskContext(msgspec.structs.replace(context.assignment, generic=given), context.spec, {})
    assert expand_templates(context, NODE).spec.container.env == ("A=1", "DOCKER_RESOURCE_GPU=g1,g2", "DOCKER_RESOURCE_SSD=3")


def test_config_without_a_template_driver_is_passed_through_unchanged() -> None:
    ref = FileRef(source="c", target="c", digest=BlobDigest("c"))
    context = a_task(files={"c": b"{{.X}}\xff"}, configs=(ref,))
    content = render_file(context, ref, NODE)
    assert content is not None
    assert (content.data, content.secret) == (b"{{.X}}\xff", False)


def test_config_template_can_read_only_the_tasks_own_variables_and_files() -> None:
    conf, other, key = a_template("conf"), FileRef(source="o", target="other", digest=BlobDigest("o")), a_template("key")
    text = b'{{.Service.Name}} {{env "A"}} {{env "NO"}} {{config "other"}} \xff'
    context = a_task(files={"conf": text, "o": b"O", "key": b"K"}, configs=(conf, other), secrets=(key,), env=("A=1",))
    content = render_file(context, conf, NODE)
    assert content is not None
    assert (content.data, content.secret) == (b"shop_web 1  O \xff", False)
    foreign = a_task(files={"conf": b'{{config "absent"}}'}, configs=(conf,))
    with pytest.raises(TaskFault, match="the task has no config with this target"):
        render_file(foreign, conf, NODE)


def test_config_template_that_reads_a_secret_is_treated_as_a_secret() -> None:
    conf, key = a_template("conf"), FileRef(source="key", target="key", digest=BlobDigest("key"))
    context = a_task(files={"conf": b'pw={{secret "key"}}', "key": b"K"}, configs=(conf,), secrets=(key,))
    content = render_file(context, conf, NODE)
    assert content is not None
    assert (content.data, content.secret) == (b"pw=K", True)


@pytest.mark.parametrize("name", ["dbpw", "/run/secrets/dbpw"])
def test_template_can_refer_to_a_secret_by_name_or_by_path(name: str) -> None:
    conf = a_template("conf")
    key = FileRef(source="shop_dbpw", target="/run/secrets/dbpw", digest=BlobDigest("key"))
    site = FileRef(source="shop_site", target="/site.ini", digest=BlobDigest("site"))
    text = f'{{{{ secret "{name}" }}}} {{{{ config "site.ini" }}}}'.encode()
    context = a_task(files={"conf": text, "key": b"K", "site": b"S"}, configs=(conf, site), secrets=(key,))
    content = render_file(context, conf, NODE)
    assert content is not None
    assert content.data == b"K S"


def test_config_template_has_no_content_until_its_secrets_have_arrived() -> None:
    conf, key = a_template("conf"), FileRef(source="key", target="key", digest=BlobDigest("key"))
    assert render_file(a_task(files={"conf": b'{{secret "key"}}'}, configs=(conf,), secrets=(key,)), conf, NODE) is None
    assert render_file(a_task(files={}, configs=(conf,)), conf, NODE) is None


def test_template_error_in_a_secret_does_not_quote_the_secret() -> None:
    key = a_template("key")
    with pytest.raises(TaskFault) as fault:
        render_file(a_task(files={"key": b"{{hunter2}}"}, secrets=(key,)), key, NODE)
    assert "hunter2" not in fault.value.message


def test_unknown_template_driver_raises_a_fault() -> None:
    ref = FileRef(source="c", target="c", digest=BlobDigest("c"), template="jinja")
    with pytest.raises(TaskFault, match="unknown template driver jinja"):
        render_file(a_task(files={"c": b""}, configs=(ref,)), ref, NODE)


ENV_FILE = b"# of the shop\nPASSWORD=hunter2 = x\nKEY=a\\nb\n"


def with_env_file(*env: str, files: bytes = ENV_FILE, **container: Any) -> TaskContext:
    ref = FileRef(source="shop_env", target="/run/secrets/env", digest=BlobDigest("env"))
    return a_task(files={"env": files} if files else {}, secrets=(ref,), env=env, **container)


def test_encrypted_env_file_can_be_read_with_the_syntax_of_compose() -> None:
    env = (f"{name}={value}" for name, value in variables("export A=ENC[x]\n", "env", as_compose=True).items())
    task = with_env_file(*env, files=b'export A="hunter 2" # comment\n')
    assert expand_templates(task, NODE).spec.container.env == ("A=hunter 2",)


def test_environment_templates_can_read_values_from_secrets() -> None:
    env = ('A={{ variable "env" "PASSWORD" }}', 'B={{ variable "env" "KEY" }}', 'C=<{{ secret "env" }}>')
    assert expand_templates(with_env_file(*env), NODE).spec.container.env == (
        "A=hunter2 = x",
        "B=a\nb",
        f"C=<{ENV_FILE.decode()[:-1]}>",
    )


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ('{{ variable "env" "NO" }}', "the secret has no such variable"),
        ('{{ secret "no" }}', "the task has no secret with this target"),
        ('{{ index (variable "env" "PASSWORD") "x" }}', "cannot expand the template"),
    ],
)
def test_environment_template_error_does_not_quote_the_secret(value: str, why: str) -> None:
    with pytest.raises(TaskFault, match=why) as fault:
        expand_templates(with_env_file(f"A={value}"), NODE)
    assert "hunter2" not in fault.value.message


def test_environment_template_raises_a_retryable_fault_until_its_secret_arrives() -> None:
    with pytest.raises(TaskFault) as fault:
        expand_templates(with_env_file('A={{ secret "env" }}', files=b""), NODE)
    assert fault.value.retry is Retry.LATER


def test_config_template_that_reads_a_secret_variable_is_treated_as_a_secret() -> None:
    conf = a_template("conf")
    files = {"conf": b'pw={{env "A"}}', "env": ENV_FILE}
    ref = FileRef(source="shop_env", target="/run/secrets/env", digest=BlobDigest("env"))
    env = ('A={{ variable "env" "PASSWORD" }}',)
    content = render_file(expand_templates(a_task(files=files, secrets=(ref,), configs=(conf,), env=env), NODE), conf, NODE)
    assert content is not None
    assert (content.data, content.secret) == (b"pw=hunter2 = x", True)
