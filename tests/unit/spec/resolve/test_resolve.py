"""Tests of how valid stack files resolve to specs: every supported key, and the defaults for omitted keys."""

from __future__ import annotations

import pytest
from msgspec import structs

from stackd.base.errors import StackdError
from stackd.base.time import MINUTE, SECOND
from stackd.spec.compose.keys import effective_task
from stackd.spec.stack import (
    ConfigSpec,
    ContainerSpec,
    CredentialSpec,
    Dependency,
    DependencyCondition,
    Device,
    EndpointMode,
    External,
    ExternalKind,
    FailureAction,
    FileRef,
    GenericResource,
    Healthcheck,
    LogDriver,
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Placement,
    Pool,
    Port,
    PublishMode,
    Resources,
    RestartCondition,
    RestartPolicy,
    SecretSpec,
    ServiceMode,
    ServiceSettings,
    ServiceSpec,
    StackSpec,
    TaskSpec,
    Ulimit,
    UpdateConfig,
    UpdateOrder,
)
from stackd.spec.stack.digest import blob_digest, spec_digest
from stackd.spec.stack.service import Membership, OnFailure, UnlessData
from tests.support.builders.spec import EVERY_KEY, FURTHER_KEYS, a_service, load, service_file

SITE = blob_digest(b"listen 80;\n")

FILLED = ServiceSettings(
    update=UpdateConfig(failure_action=FailureAction.ROLLBACK),
    on_failure=OnFailure.REVERT_UNLESS_DATA,
    pin_image=True,
    max_restart_delay_ns=MINUTE,
    holds_connections=True,
    restarts_at_once=True,
)
"""The settings of a service that has no data and no ports."""


def as_written_out(service: ServiceSpec) -> ServiceSpec:
    return structs.replace(service, filled_fields=(), loose_pins=())


def test_file_with_all_common_keys_resolves_to_the_expected_spec() -> None:
    web = ServiceSpec(
        name="web",
        task=TaskSpec(
            container=ContainerSpec(
                image="registry.example.com/shop/web:1.4",
                entrypoint=("/entry",),
                command=("serve", "--name", "the shop"),
                env=("COLOUR=blue", "HOME=/home/ann", "LEVEL=info", "WORKERS=4"),
                working_dir="/srv",
                user="1000:1000",
                hostname="shop",
                labels=(("team", "web"),),
                healthcheck=Healthcheck(
                    test=("CMD", "curl", "-f", "http://localhost"),
                    interval_ns=90 * SECOND,
                    timeout_ns=5 * SECOND,
                    start_period_ns=10 * SECOND,
                    retries=3,
                ),
                stop_signal="SIGQUIT",
                stop_grace_ns=20 * SECOND,
                mounts=(
                    Mount(type=MountType.VOLUME, target="/cache"),
                    Mount(type=MountType.BIND, target="/srv/html", source="/srv/shop/html", read_only=True),
                    Mount(type=MountType.TMPFS, target="/tmp", size_bytes=64 * 1024**2),
                    Mount(
                        type=MountType.VOLUME,
                        target="/var/lib/data",
                        source="shop_data",
                        driver="local",
                        driver_options=(("type", "nfs"),),
                        labels=(("keep", "yes"),),
                    ),
                ),
                configs=(
                    FileRef(source="shop_site", target="/etc/site.conf", uid="7", gid="8", mode=0o440, digest=SITE),
                    FileRef(source="shop_site", target="/site", digest=SITE),
                ),
                secrets=(FileRef(source="shop_password", target="/run/secrets/password"),),
            ),
            limits=Resources(nano_cpus=500_000_000, memory_bytes=64 * 1024**2, pids=100),
            reservations=Resources(nano_cpus=250_000_000, memory_bytes=32 * 1024**2),
            restart=RestartPolicy(condition=RestartCondition.ON_FAILURE, delay_ns=SECOND, max_attempts=3, window_ns=MINUTE),
            placement=Placement(constraints=("node.role == manager",)),
            ports=(
                Port(target=53, published=5353, protocol="udp", mode=PublishMode.HOST),
                Port(target=80, published=8080),
            ),
            networks=(NetworkAttachment(network="shop_default", aliases=("web",)),),
            executor="container",
        ),
        settings=ServiceSettings(
            replicas=1,
            labels=(("public", ""), ("tier", "front")),
            update=UpdateConfig(
                parallelism=2,
                delay_ns=5 * SECOND,
                failure_action=FailureAction.ROLLBACK,
                monitor_ns=30 * SECOND,
                max_failure_ratio=0.2,
                order=UpdateOrder.STOP_FIRST,
            ),
            rollback=UpdateConfig(parallelism=0, failure_action=FailureAction.CONTINUE),
            on_failure=OnFailure.REVERT_UNLESS_DATA,
            pin_image=True,
            update_group="web",
            members=Membership.WITH_DATA,
            despite_data=(UnlessData.FAILURE_ACTION,),
        ),
    )
    agent = ServiceSpec(
        name="agent",
        task=TaskSpec(
            container=ContainerSpec(image="agent"),
            restart=RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=2),
            networks=(NetworkAttachment(network="shop_default", aliases=("agent",)),),
            executor="container",
        ),
        settings=structs.replace(FILLED, mode=ServiceMode.GLOBAL, replicas=0, has_compose_restart=True),
    )
    loaded = load(EVERY_KEY)
    services = tuple(map(as_written_out, loaded.spec.services))
    assert structs.replace(loaded.spec, services=services) == StackSpec(
        name="shop",
        services=(agent, web),
        configs=(ConfigSpec(name="shop_site", digest=SITE, data=b"listen 80;\n"),),
        secrets=(SecretSpec(name="shop_password", data=b"hush"),),
        networks=(NetworkSpec(name="shop_default"),),
    )
    assert [one.code for one in loaded.warnings] == []
    assert loaded.side_files == ("./password", ".env", ".env.enc", "app.env", "app.env.enc", "site.conf")


def test_service_with_only_an_image_gets_all_defaults() -> None:
    task = TaskSpec(
        container=ContainerSpec(image="nginx"),
        networks=(NetworkAttachment(network="shop_default", aliases=("web",)),),
        executor="container",
    )
    assert as_written_out(a_service()) == ServiceSpec(name="web", task=task, settings=structs.replace(FILLED, max_crashes=3))


@pytest.mark.parametrize(
    ("text", "file", "given", "expected"),
    [
        ("name: own\n", "x/stack.yaml", "given", "own"),
        ("", "x/stack.yaml", "given", "given"),
        ("", "stacks/shop/stack.yaml", None, "shop"),
        ("", "stacks/shop/docker-compose.yml", None, "shop"),
        ("", "stacks/blog.yaml", None, "blog"),
        ("", "stack.yaml", None, "folder"),
    ],
)
def test_stack_name_comes_from_the_name_key_then_a_given_default_then_the_file_path(
    text: str, file: str, given: str | None, expected: str
) -> None:
    assert load(text + service_file(), file=file, name=given, directory="/home/folder").spec.name == expected


def test_services_are_sorted_by_name() -> None:
    spec = load("services: {b: {image: x}, c: {image: x}, a: {image: x}}").spec
    assert [service.name for service in spec.services] == ["a", "b", "c"]


# Environment


def test_environment_wins_over_env_files_and_later_files_over_earlier_ones() -> None:
    files = {"one.env": b"A=1\nB=1\nC=1\n", "two.env": b"B=2\nC=2\n"}
    service = a_service("env_file: [one.env, two.env]\nenvironment: {C: 3}", files=files)
    assert service.task.container.env == ("A=1", "B=2", "C=3")


def test_variable_without_a_value_is_taken_from_the_environment_or_stays_bare() -> None:
    assert a_service("environment: [HOME, NOWHERE, EMPTY]").task.container.env == ("EMPTY=", "HOME=/home/ann", "NOWHERE")
    assert a_service("environment: {HOME: , NOWHERE: }").task.container.env == ("HOME=/home/ann", "NOWHERE")


def test_numbers_and_booleans_in_environment_are_formatted_like_the_docker_cli() -> None:
    settings = "environment: {A: 1.10, B: 0x10, C: true, D: 1e30, E: no, F: 0010, G: 1_000, H: 0.00001, I: .5, J: 1e6}"
    assert a_service(settings).task.container.env == (
        "A=1.1", "B=16", "C=true", "D=1e+30", "E=no", "F=8", "G=1000", "H=1e-05", "I=0.5", "J=1e+06",
    )  # fmt: skip


def test_equals_sign_in_an_environment_value_is_kept() -> None:
    assert a_service("environment: ['A=b=c', 'D=']").task.container.env == ("A=b=c", "D=")


def test_env_files_are_taken_literally() -> None:
    files = {"app.env": b"\xef\xbb\xbfA='quoted' # no comment\r\n\n  # a comment\n B=${TAG}\n"}
    assert a_service("env_file: app.env", files=files).task.container.env == ("A='quoted' # no comment", "B=${TAG}")


# Commands and health checks


@pytest.mark.parametrize("command", ["", '""', "[]", "null"])
def test_empty_command_selects_the_image_default(command: str) -> None:
    assert a_service(f"command: {command}").task.container.command is None


def test_string_healthcheck_is_a_shell_command() -> None:
    healthcheck = a_service("healthcheck: {test: curl localhost, start_period: 0s}").task.container.healthcheck
    assert healthcheck == Healthcheck(test=("CMD-SHELL", "curl localhost"))


def test_disabled_healthcheck_becomes_test_none() -> None:
    assert a_service("healthcheck: {disable: true}").task.container.healthcheck == Healthcheck(test=("NONE",))


def test_healthcheck_without_a_test_overrides_only_the_timing() -> None:
    assert a_service("healthcheck: {interval: 5s}").task.container.healthcheck == Healthcheck(test=(), interval_ns=5 * SECOND)


# Mounts


def test_tilde_in_a_bind_mount_expands_to_home() -> None:
    mounts = a_service("volumes: ['~/site:/srv', '~:/home']").task.container.mounts
    assert [mount.source for mount in mounts] == ["/home/ann", "/home/ann/site"]


def test_relative_bind_mounts_resolve_against_the_stack_file_directory() -> None:
    mounts = a_service("volumes: ['./a:/a', '../b:/b', {type: bind, source: c/d, target: /c}]").task.container.mounts
    assert [mount.source for mount in mounts] == ["/srv/shop/a", "/srv/b", "/srv/shop/c/d"]


@pytest.mark.parametrize(
    ("definition", "source"),
    [("", "shop_data"), ("{name: own}", "own"), ("{external: true}", "data"), ("{external: {name: old}}", "old")],
)
def test_volume_name_is_prefixed_with_the_stack_unless_named_or_external(definition: str, source: str) -> None:
    text = service_file("volumes: ['data:/data:nocopy']", f"volumes: {{data: {definition}}}")
    (mount,) = load(text).spec.services[0].task.container.mounts
    assert mount == Mount(type=MountType.VOLUME, target="/data", source=source, no_copy=True)


@pytest.mark.parametrize("name", ["shared-volume/caddy-ssl", "name=db,size=10", "remote:{{.Service.Name}}/files"])
@pytest.mark.parametrize("definition", ["{driver: gluster, name: %r}", "{external: true, name: %r}", "{external: {name: %r}}"])
def test_volume_of_a_plugin_may_have_a_name_that_the_local_driver_refuses(definition: str, name: str) -> None:
    text = service_file("volumes: ['data:/data']", f"volumes: {{data: {definition % name}}}")
    assert load(text).spec.services[0].task.container.mounts[0].source == name


@pytest.mark.parametrize(
    ("driver", "name"),
    [("local", "a/b"), ("gluster", "/srv/a"), ("gluster", "a/../b"), ("gluster", "a//b"), ("gluster", "a b")],
)
def test_volume_name_that_could_be_taken_for_a_path_is_refused(driver: str, name: str) -> None:
    text = service_file("volumes: ['data:/data']", f"volumes: {{data: {{driver: {driver}, name: '{name}'}}}}")
    with pytest.raises(StackdError, match="is not a valid name"):
        load(text)


def test_ignored_mount_options_cause_warnings() -> None:
    loaded = load(service_file("volumes: ['./a:/a:ro,Z', {type: tmpfs, target: /b, consistency: cached}]"))
    assert [warning.code for warning in loaded.warnings] == ["spec.value.ignored"] * 2


# Configs and secrets


def test_relative_secret_target_is_under_run_secrets() -> None:
    text = service_file("secrets: [{source: password, target: db/pw}]", "secrets: {password: {file: password}}")
    (secret,) = load(text).spec.services[0].task.container.secrets
    assert secret.target == "/run/secrets/db/pw"


@pytest.mark.parametrize(("written", "mode"), [("0440", 0o440), ('"0440"', 0o440), ("0o440", 0o440), ("288", 0o440)])
def test_file_mode_is_the_same_whether_quoted_or_not(written: str, mode: int) -> None:
    text = service_file(f"configs: [{{source: site, mode: {written}}}]", "configs: {site: {file: site.conf}}")
    (config,) = load(text).spec.services[0].task.container.configs
    assert config.mode == mode


def test_decimal_file_mode_that_looks_octal_causes_a_warning() -> None:
    text = service_file("configs: [{source: site, mode: 440}]", "configs: {site: {file: site.conf}}")
    (warning,) = load(text).warnings
    assert (warning.code, warning.hint) == ("spec.mode.decimal", "did you mean 0440?")


def test_unused_volume_and_config_cause_warnings_and_the_config_is_kept() -> None:
    loaded = load(service_file("", "volumes: {data: }\nconfigs: {site: {file: site.conf}}"))
    assert [warning.message for warning in loaded.warnings] == [
        'no service uses the volume "data"',
        'no service uses the config "site"',
    ]
    assert [config.name for config in loaded.spec.configs] == ["shop_site"]


# Deploy


@pytest.mark.parametrize(
    ("restart", "expected"),
    [
        ("always", RestartPolicy()),
        ("unless-stopped", RestartPolicy()),
        ("on-failure", RestartPolicy(condition=RestartCondition.ON_FAILURE)),
        ("on-failure:4", RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=4)),
    ],
)
def test_restart_key_maps_to_a_restart_policy(restart: str, expected: RestartPolicy) -> None:
    assert a_service(f"restart: {restart}").task.restart == expected


def test_deploy_restart_policy_overrides_the_restart_key() -> None:
    service = a_service("restart: always\ndeploy: {restart_policy: {condition: none}}")
    assert service.task.restart.condition is RestartCondition.NONE


def test_restart_no_is_obeyed_unless_a_restart_policy_says_otherwise() -> None:
    loaded = load(service_file("restart: no"))
    assert effective_task(loaded.spec.services[0]).restart == RestartPolicy(condition=RestartCondition.NONE, fails_over=True)
    assert loaded.warnings == ()
    assert effective_task(a_service("restart: no\ndeploy: {restart_policy: {condition: any}}")).restart == RestartPolicy()


def test_update_monitor_of_zero_selects_the_default() -> None:
    assert a_service("deploy: {update_config: {monitor: 0s}}").settings.update.monitor_ns == 5 * SECOND


def test_empty_deploy_section_is_the_same_as_none() -> None:
    assert a_service("deploy:") == a_service()


def test_quoted_numbers_and_booleans_are_coerced_where_expected() -> None:
    settings = "deploy: {replicas: '3', update_config: {max_failure_ratio: '0.5'}}\nhealthcheck: {disable: 'yes'}"
    service = a_service(settings)
    assert (service.settings.replicas, service.settings.update.max_failure_ratio) == (3, 0.5)
    assert service.task.container.healthcheck == Healthcheck(test=("NONE",))


# Spelling


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("environment: {A: 1, B: x}", "environment: [B=x, A=1]"),
        ("command: sleep 5", "command: [sleep, '5']"),
        ("labels: {a: b}", "labels: [a=b]"),
        ("ports: ['53:53/udp']", "ports: [{target: 53, published: 53, protocol: udp}]"),
        ("ports: [8080:80, 81:81]", "ports: ['81:81', '8080:80/tcp']"),
        ("volumes: ['./a:/a:ro', '/b']", "volumes: [/b/, {type: bind, source: /srv/shop/a, target: /a, read_only: true}]"),
        ("stop_grace_period: 90s", "stop_grace_period: 1m30s"),
        (
            "deploy: {resources: {limits: {cpus: 0.5, memory: 1G}}}",
            "deploy: {resources: {limits: {cpus: '.50', memory: 1024m}}}",
        ),
        (
            "deploy: {placement: {constraints: [node.role==manager]}}",
            "deploy: {placement: {constraints: ['node.role  ==  manager']}}",
        ),
    ],
)
def test_equivalent_spellings_have_the_same_spec_digest(one: str, other: str) -> None:
    assert spec_digest(a_service(one).task) == spec_digest(a_service(other).task)


# Less common keys


def test_less_common_service_keys_resolve_to_the_expected_spec() -> None:
    loaded = load(FURTHER_KEYS)
    base, db, web, _ = loaded.spec.services
    container = web.task.container
    assert container.cap_add == ("CAP_NET_ADMIN",)
    assert container.cap_drop == ("ALL",)
    assert container.devices == (
        Device(source="/dev/fuse", target="/dev/fuse"),
        Device(source="/dev/ttyUSB0", target="/dev/modem", permissions="rw"),
    )
    assert (container.dns_servers, container.dns_search, container.dns_options) == (
        ("10.0.0.53",),
        ("example.com",),
        ("ndots:2",),
    )
    assert container.hosts == ("10.0.0.7 db", "::1 v6")
    assert container.groups == ("44", "audio")
    assert container.healthcheck == Healthcheck(test=("CMD", "ok"), start_interval_ns=SECOND)
    assert (container.init, container.tty, container.stdin_open, container.read_only) == (True, True, True, True)
    assert (container.oom_score_adj, container.shm_size_bytes, container.privileged) == (100, 128 * 1024**2, True)
    assert (container.platform, container.pull_policy, container.runtime) == ("linux/arm64", "missing", "runsc")
    assert container.security_options == ("no-new-privileges:true",)
    assert container.sysctls == (("net.core.somaxconn", "1024"),)
    assert container.ulimits == (Ulimit(name="core", soft=0, hard=-1), Ulimit(name="nofile", soft=1024, hard=1024))
    assert [(mount.type, mount.source, mount.target) for mount in container.mounts] == [
        (MountType.CLUSTER, "shop_data", "/cluster"),
        (MountType.VOLUME, "shop_data", "/data"),
        (MountType.BIND, "/new", "/new"),
        (MountType.TMPFS, "", "/run"),
        (MountType.TMPFS, "", "/scratch"),
        (MountType.BIND, "/srv", "/srv"),
        (MountType.TMPFS, "", "/tmp"),
        (MountType.IMAGE, "tools", "/tools"),
    ]
    assert [(mount.size_bytes, mount.tmpfs_mode) for mount in container.mounts if mount.type is MountType.TMPFS] == [
        (64 * 1024**2, 0o1770),
        (1024**2, 0o1777),
        (0, 0),
    ]
    assert [mount.subpath for mount in container.mounts if mount.target == "/data"] == ["a/b"]
    assert [(mount.propagation, mount.create_host_path) for mount in container.mounts if mount.type is MountType.BIND] == [
        ("", True),
        ("rslave", False),
    ]
    assert [(config.source, config.target, config.template) for config in container.configs] == [
        ("shop_text", "/text", "golang"),
        ("variable-config", "/variable", ""),
    ]
    assert container.secrets == (FileRef(source="theirs", target="/run/secrets/theirs"),)
    assert web.task.limits == Resources(pids=100)
    assert web.task.reservations == Resources(generic=(GenericResource(kind="gpu", amount=2),))
    assert web.task.placement == Placement(spread=("node.labels.zone", "node.labels.rack"), max_per_node=2)
    assert web.task.networks == (
        NetworkAttachment(network="host"),
        NetworkAttachment(network="shop_front", aliases=("web", "www"), driver_options=(("mtu", "1400"),)),
        NetworkAttachment(network="their-net", aliases=("shop", "web")),
    )
    assert web.task.log == LogDriver(name="json-file", options=(("max-file", "3"), ("max-size", "10m")))
    assert (web.task.executor, web.task.fence, web.settings.drain_start_first) == ("process", True, True)
    assert web.settings.update.progress_deadline_ns == 60 * MINUTE
    assert web.settings.endpoint_mode is EndpointMode.DNSRR
    assert web.settings.depends_on == (
        Dependency(service="cache", required=False),
        Dependency(service="db", condition=DependencyCondition.HEALTHY),
    )
    assert (base.task.executor, base.task.fence) == ("docker", True)
    assert (db.task.container.image, db.task.container.stop_grace_ns) == ("postgres", MINUTE)
    assert (db.settings.mode, db.settings.replicas) == (ServiceMode.REPLICATED_JOB, 4)
    assert db.task.container.credentials == CredentialSpec(config="shop_text")


def test_top_level_networks_configs_and_secrets_resolve_to_the_expected_specs() -> None:
    spec = load(FURTHER_KEYS).spec
    front = NetworkSpec(
        name="shop_front",
        driver="overlay",
        driver_options=(("encrypted", ""),),
        internal=True,
        attachable=True,
        ipv6=True,
        ipam_driver="default",
        pools=(Pool(subnet="10.1.0.0/16", gateway="10.1.0.1", ip_range="10.1.4.0/24"),),
        labels=(("tier", "front"),),
    )
    assert spec.networks == (NetworkSpec(name="shop_default"), front)
    assert spec.externals == (
        External(kind=ExternalKind.NETWORK, name="their-net"),
        External(kind=ExternalKind.SECRET, name="theirs"),
    )
    assert [(config.name, config.data, config.template) for config in spec.configs] == [
        ("shop_text", b"listen 80;\n", "golang"),
        ("variable-config", b"/home/ann", ""),
    ]
    assert spec.secrets == (SecretSpec(name="shop_vault", data=b"", driver="vault", driver_options=(("path", "a"),)),)


def test_unused_network_is_not_created() -> None:
    loaded = load(service_file("", "networks: {front: {driver: overlay}}"))
    assert [network.name for network in loaded.spec.networks] == ["shop_default"]
    assert [warning.message for warning in loaded.warnings] == ['no service uses the network "front"']


@pytest.mark.parametrize(
    ("add", "drop", "added", "dropped"),
    [
        ("[net_admin, NET_ADMIN]", "[]", ("CAP_NET_ADMIN",), ()),
        ("[NET_ADMIN]", "[net_admin, MKNOD]", ("CAP_NET_ADMIN",), ("CAP_MKNOD",)),
        ("[ALL, NET_ADMIN]", "[ALL]", ("ALL",), ()),
        ("[NET_ADMIN]", "[all]", ("CAP_NET_ADMIN",), ("ALL",)),
    ],
)
def test_cap_add_wins_over_cap_drop(add: str, drop: str, added: tuple[str, ...], dropped: tuple[str, ...]) -> None:
    container = a_service(f"cap_add: {add}\ncap_drop: {drop}").task.container
    assert (container.cap_add, container.cap_drop) == (added, dropped)


# Warnings


HOST_PORT = "ports: [{target: 80, published: 80, mode: host}]"


@pytest.mark.parametrize(
    ("settings", "code", "hint"),
    [
        ("build: {context: ., whatever: 1}", "spec.key.ignored", "apply --build"),
        ("develop: {watch: []}", "spec.key.ignored", "docker compose watch"),
        ("deploy: {mode: replicated-job, update_config: {}}", "spec.key.ignored", "remove it"),
        ("environment: {DB_PASSWORD: hunter22}", "spec.environment.secret", "DB_PASSWORD_FILE"),
        ("environment: [API_KEY=abcdef]", "spec.environment.secret", "use secrets"),
        ("deploy: {replicas: 3, update_config: {parallelism: 0}}", "spec.update.outage", "at most 2"),
        (f"{HOST_PORT}\ndeploy: {{replicas: 2}}", "spec.port.replicas", "share the port"),
        (f"{HOST_PORT}\ndeploy: {{update_config: {{order: start-first}}}}", "spec.port.one_listener", "stop-first"),
        ("depends_on: [db]", "spec.dependency.undefined", "define the service"),
    ],
)
def test_ignored_or_suspicious_setting_causes_a_warning(settings: str, code: str, hint: str) -> None:
    (warning,) = load(service_file(settings)).warnings
    assert warning.code == code
    assert hint in (warning.hint or "")
    assert warning.position is not None


@pytest.mark.parametrize(
    "environment",
    ["{DB_PASSWORD: '${HOME}'}", "{DB_PASSWORD_FILE: /run/x}", "{TOKEN: /run/secrets/t}", "{PASSWORD: ''}"],
)
def test_secret_from_a_variable_or_file_causes_no_plaintext_warning(environment: str) -> None:
    assert load(service_file(f"environment: {environment}")).warnings == ()


def test_secret_without_a_value_is_reported_as_unset_and_not_as_plaintext() -> None:
    (warning,) = load(service_file("environment: {DB_PASSWORD: }")).warnings
    assert warning.code == "spec.variable.listed_unset"


def test_replicas_sharing_an_ingress_port_cause_no_warning() -> None:
    assert load(service_file("ports: ['80:80']\ndeploy: {replicas: 3, update_config: {order: start-first}}")).warnings == ()


DATABASE = """
services:
  db:
    image: pg
    volumes: [data:/data]
    deploy: {update_config: {order: start-first}}
volumes:
  data: DEFINITION
"""


LONG_MOUNT = "{type: volume, source: data, target: /data}"


@pytest.mark.parametrize("mounts", [LONG_MOUNT, "uploads:/uploads, data:/data"])
def test_automatic_restore_without_a_backup_that_deployed_before_causes_only_a_warning(mounts):
    text = f"""
x-stackd: {{volumes: {{when_missing: restore}}}}
services:
  web: {{image: a, volumes: [uploads:/uploads], x-stackd: {{backup: {{schedule: "@daily"}}}}}}
  reader: {{image: a, volumes: [{{type: volume, source: uploads, target: /uploads}}]}}
  db: {{image: a, volumes: [{mounts}]}}
volumes: {{data: , uploads: }}
"""
    assert [warning.message for warning in load(text).warnings] == ["services.db: `when_missing: restore` needs `backup`"]


@pytest.mark.parametrize("mount", ["data:/data", LONG_MOUNT])
def test_start_first_with_a_node_local_volume_causes_a_warning(mount):
    (warning,) = load(DATABASE.replace("data:/data", mount).replace("DEFINITION", "{}")).warnings
    assert warning.code == "spec.update.volume"
    assert 'the volume "data"' in warning.message


def test_start_first_with_an_nfs_volume_causes_no_warning():
    assert load(DATABASE.replace("DEFINITION", '{driver_opts: {type: nfs, o: "addr=10.0.0.1", device: ":/x"}}')).warnings == ()


def test_settings_on_an_external_network_cause_a_warning() -> None:
    loaded = load(service_file("networks: [n]", "networks: {n: {external: true, driver: overlay}}"))
    assert [warning.code for warning in loaded.warnings] == ["spec.key.ignored"]
    assert loaded.spec.externals == (External(kind=ExternalKind.NETWORK, name="n"),)
