"""Tests of stack file errors: their codes, positions, messages and hints."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from tests.support.builders.spec import load, problem_of, problems_of, service_file


@pytest.mark.parametrize(
    ("settings", "code", "message", "hint"),
    [
        # Keys
        ("comand: x", "spec.key.unknown", 'unknown key "comand" under services.web', 'did you mean "command"?'),
        ("deploy: {replcas: 3}", "spec.key.unknown", '"replcas" under services.web.deploy', 'did you mean "replicas"?'),
        ("models: [a]", "spec.key.unsupported", '"models" under services.web is not supported yet', ""),
        ("x-stackd: {wave: 1}", "spec.key.unsupported", '"wave" under services.web.x-stackd', ""),
        ("x-stackd: {hooks: []}", "spec.key.unsupported", '"hooks" under services.web.x-stackd is not supported yet', ""),
        ("x-stackd: {fense: true}", "spec.key.unknown", '"fense" under services.web.x-stackd', 'did you mean "fence"?'),
        ("deploy: {x-stackd: {}}", "spec.key.unknown", '"x-stackd" is not allowed under services.web.deploy', "top level"),
        # Types
        ("user: 1000", "spec.type", "services.web.user must be a string, not the number 1000", 'put it in quotes: "1000"'),
        ("dns: [1.1.1.1, 1.1.1.1]", "spec.list.duplicate", "services.web.dns.1 is a duplicate item", "remove the duplicate"),
        ("cap_add: [NET_ADMN]", "spec.capability.bad", 'unknown capability "NET_ADMN"', "did you mean NET_ADMIN?"),
        ("ulimits: {nofiles: 5}", "spec.ulimit.bad", 'unknown ulimit "nofiles"', "nofile"),
        ("ulimits: {core: {soft: 5}}", "spec.ulimit.bad", "services.web.ulimits.core has no hard", "a single number"),
        ("devices: [ttyUSB0]", "spec.device.bad", '"ttyUSB0" is not a valid device mapping', "SOURCE[:TARGET[:rwm]]"),
        ("devices: [{target: /dev/x}]", "spec.device.bad", "services.web.devices.0 has no source", None),
        ("ports: [{target: 80, published: 8080-8090}]", "spec.type", "not the range 8080-8090", "the short syntax"),
        ("tmpfs: '/run:huge=always'", "spec.tmpfs.bad", '"/run:huge=always" has an unknown option', "size, mode, uid"),
        ("tmpfs: [run]", "spec.path.relative", '"run" is not an absolute path', None),
        ("dns: localhost", "spec.address.bad", '"localhost" is not a valid IP address', None),
        ("extra_hosts: [db]", "spec.host.bad", '"db" is not a valid host entry', "NAME:ADDRESS"),
        ("platform: Linux AMD", "spec.platform.bad", '"Linux AMD" is not a valid platform', "linux/amd64"),
        ("pull_policy: sometimes", "spec.value.choice", "must be one of always, missing", None),
        ("profiles: ['a b', all]", "spec.name.bad", "is not a valid profile name", None),
        ("shm_size: big", "spec.size.bad", '"big" is not a valid size', None),
        ("credential_spec: {file: a, registry: b}", "spec.credentials.bad", "has conflicting keys", "keep only one"),
        ("depends_on: {db: {required: false}}", "spec.dependency.bad", "depends_on.db has no condition", "service_healthy"),
        ("depends_on: {db: {condition: service_healthy}}", "spec.reference.undefined", 'undefined service "db"', None),
        ("depends_on: [web]", "spec.dependency.cycle", "cycle between services: web -> web", None),
        ("extends: other", "spec.extends.bad", 'service "other" is not defined in shop/stack.yaml', None),
        ("extends: web", "spec.extends.cycle", '"web" extends itself', None),
        ("networks: [front]", "spec.reference.undefined", 'undefined network "front"', "under networks"),
        (
            "deploy: {placement: {preferences: [{spread: node.role}]}}",
            "spec.placement.bad",
            "not a node or engine label",
            "node.labels.NAME",
        ),
        ("deploy: {placement: {preferences: [{}]}}", "spec.placement.bad", "has no spread label", None),
        ("deploy: {endpoint_mode: dns}", "spec.value.choice", "must be one of vip, dnsrr", None),
        (
            "deploy: {resources: {reservations: {generic_resources: [{}]}}}",
            "spec.resources.generic",
            "does not specify a resource",
            None,
        ),
        ("pids_limit: 5\ndeploy: {resources: {limits: {pids: 6}}}", "spec.resources.conflict", "conflicts with", "remove one"),
        ("volumes: [{type: volume, target: /a, volume: {subpath: ../b}}]", "spec.path.outside", "points outside", None),
        ("command: {a: b}", "spec.type", "services.web.command must be a string, not a mapping", None),
        ("command: [sleep, 5]", "spec.type", "services.web.command.1 must be a string, not the number 5", 'in quotes: "5"'),
        ("environment:", "spec.type", "must be a mapping or a list of KEY=VALUE, not empty", "add a value, or remove"),
        ("environment: {A: [1]}", "spec.type", "services.web.environment.A must be a string or a number, not a list", None),
        ("ports: 80", "spec.type", "services.web.ports must be a list, not the number 80", None),
        ("deploy: {replicas: many}", "spec.type", 'must be an integer, not the string "many"', None),
        ("deploy: {replicas: 1.5}", "spec.type", "must be an integer, not the number 1.5", None),
        ("deploy: {update_config: {delay: 10}}", "spec.type", "must be a duration, not the number 10", 'add a unit: "10s"'),
        ("healthcheck: {disable: maybe}", "spec.type", 'must be true or false, not the string "maybe"', None),
        # Values
        ("deploy: {mode: glboal}", "spec.value.choice", "must be one of replicated, global", 'did you mean "global"?'),
        ("deploy: {rollback_config: {failure_action: rollback}}", "spec.value.choice", "must be one of pause, continue", None),
        ("deploy: {replicas: -1}", "spec.value.range", "must be between 0 and 100000, not -1", None),
        ("deploy: {update_config: {max_failure_ratio: 2}}", "spec.value.range", "must be between 0 and 1, not 2", None),
        ("deploy: {mode: global, replicas: 2}", "spec.deploy.mode", "replicas cannot be set", "one task per node"),
        (
            "stop_grace_period: 10 seconds",
            "spec.duration.bad",
            '"10 seconds" is not a valid duration',
            "use a number with a unit",
        ),
        ("stop_grace_period: '10'", "spec.duration.bad", '"10" is not a valid duration', 'add a unit: "10s"'),
        ("stop_signal: SIGTREM", "spec.signal.bad", 'unknown signal "SIGTREM"', "did you mean SIGTERM?"),
        ("hostname: a b", "spec.hostname.bad", "is not a valid host name", ""),
        ("hostname: '{{.Node.Name}}'", "spec.template.bad", "unknown field Name", ".Node.Hostname"),
        ("environment: {SLOT: '{{.Task.Slot}'}", "spec.template.bad", "services.web.environment.SLOT", ""),
        ("volumes: ['/srv/{{.Slot}}:/a']", "spec.template.bad", "services.web.volumes.0", ""),
        ("working_dir: srv", "spec.path.relative", '"srv" is not an absolute path', ""),
        ("command: \"echo 'hello\"", "spec.command.bad", "unterminated quote", ""),
        ("restart: sometimes", "spec.restart.bad", '"sometimes" is not a valid restart policy', "unless-stopped"),
        ("deploy: {resources: {limits: {memory: 64Q}}}", "spec.size.bad", '"64Q" is not a valid size', "64M"),
        ("deploy: {resources: {limits: {memory: 64}}}", "spec.resources.too_small", "must be at least 4M", "unit"),
        ("deploy: {resources: {limits: {cpus: '0.0001'}}}", "spec.resources.too_small", "must be at least 0.001", None),
        ("deploy: {resources: {limits: {cpus: half}}}", "spec.cpus.bad", '"half" is not a valid number of CPUs', None),
        (
            "deploy: {resources: {limits: {cpus: '1'}, reservations: {cpus: '2'}}}",
            "spec.resources.exceeded",
            "the cpus reservation exceeds",
            None,
        ),
        ("deploy: {placement: {constraints: [node.rol == manager]}}", "spec.constraint.bad", "node.rol", "node.role?"),
        ("environment: ['A B=1', '=x']", "spec.pair.bad", '"" is not a valid name', "write NAME=VALUE"),
        (
            "healthcheck: {test: [curl, localhost]}",
            "spec.healthcheck.bad",
            'cannot start with "curl"',
            "start the list with one of CMD",
        ),
        ("healthcheck: {test: [CMD]}", "spec.healthcheck.bad", "has no command", None),
        ("healthcheck: {interval: 10us}", "spec.value.range", "must be at least 1ms", None),
        # Ports
        ("ports: [80a]", "spec.port.bad", '"80a" is not a valid port specification', "[ip:][published:]target"),
        ("ports: ['70000:80']", "spec.port.bad", "a port outside 1-65535", None),
        ("ports: ['8000-8002:80-81']", "spec.port.bad", "maps 3 published ports to 2 target ports", "the same length"),
        ("ports: ['80:80/http']", "spec.port.bad", 'unknown protocol "http"', "tcp, udp or sctp"),
        ("ports: [{published: 80}]", "spec.port.bad", "has no target", None),
        ("ports: ['80:80', '80:81']", "spec.port.duplicate", "80/tcp is already published by this service on line 4", None),
        (
            "ports: [{target: 80, published: 80, mode: host}]\ndeploy: {mode: global, update_config: {order: start-first}}",
            "spec.port.start_first",
            "a new task cannot start while the old one listens on port 80",
            "use order: stop-first",
        ),
        ("ports: [80]\ndeploy: {endpoint_mode: dnsrr}", "spec.port.dnsrr", "services.web.ports.0", "mode: host"),
        # Mounts
        ("volumes: ['data:/data']", "spec.reference.undefined", 'undefined volume "data"', "define the volume at the top"),
        ("volumes: ['./a:b']", "spec.mount.bad", '"b" is not an absolute path in the container', None),
        ("volumes: ['./a:/']", "spec.mount.bad", "would replace the container's root", None),
        ("volumes: ['./a:/a:r0']", "spec.mount.bad", 'unknown option "r0"', "ro, rw or nocopy"),
        ("volumes: [a]", "spec.mount.bad", '"a" is not an absolute path', None),
        ("volumes: ['aa:']", "spec.mount.bad", "is not a valid volume specification", "SOURCE:TARGET"),
        ("volumes: ['C:\\a:/a']", "spec.mount.bad", "is a Windows path", None),
        ("volumes: [{type: bind, target: /a}]", "spec.mount.bad", "a bind mount requires a source", None),
        ("volumes: [{target: /a}]", "spec.mount.bad", "has no type", None),
        ("volumes: [{type: cluster, target: /a}]", "spec.mount.bad", "a mount of type cluster requires a source", None),
        ("volumes: [{type: disk, target: /a}]", "spec.value.choice", "must be one of bind, volume", None),
        ("volumes: [{type: tmpfs, target: /a, volume: {nocopy: true}}]", "spec.mount.options", "incompatible with", None),
        ("volumes: [/a, /a]", "spec.mount.duplicate", "/a is already used by services.web.volumes.0", None),
        # References
        ("configs: [sight]", "spec.reference.undefined", 'undefined config "sight"', "define the config at the top level"),
        ("configs: ['']", "spec.value.form", "services.web.configs.0 must not be empty", None),
        ("env_file: ''", "spec.value.form", "services.web.env_file must not be empty", None),
        ("healthcheck: {test: ''}", "spec.value.form", "services.web.healthcheck.test must not be empty", None),
        ("secrets: [{target: x}]", "spec.reference.bad", "has no source", None),
        ("env_file: nowhere.env", "spec.file.missing", 'file "nowhere.env" not found', None),
        ("env_file: ../../etc/passwd", "spec.file.escapes", "is outside the stack's source", "next to the stack file"),
    ],
)  # fmt: skip
def test_invalid_service_setting_reports_code_message_and_hint(
    settings: str, code: str, message: str, hint: str | None
) -> None:
    problem = problem_of(service_file(settings))
    assert problem.code == code
    assert message in problem.message
    assert (hint or "") in (problem.hint or "")
    assert problem.position is not None
    assert problem.position.line >= 4


@pytest.mark.parametrize(
    ("text", "code", "message"),
    [
        ("{}", "spec.services.missing", "the stack has no services"),
        ("services: {}", "spec.services.missing", "the stack has no services"),
        ("[]", "spec.type", "the file must be a mapping, not a list"),
        ("services: []", "spec.type", "services must be a mapping, not a list"),
        ("services: {web: }", "spec.type", "services.web must be a mapping, not empty"),
        ("services: {web: {}}", "spec.image.missing", "services.web has no image"),
        ("services: {web: {image: Shop/Web}}", "spec.image.bad", '"Shop/Web" is not a valid image reference'),
        ("services: {we.b: {image: x}}", "spec.name.bad", "\"we.b\" is not a valid service name"),
        ("version: '2.5'\nservices: {web: {image: x}}", "spec.version.unsupported", 'unsupported Compose file version "2.5"'),
        ("name: My Shop\nservices: {web: {image: x}}", "spec.name.bad", "\"My Shop\" is not a valid stack name"),
        (f"name: {'s' * 40}\nservices: {{{'w' * 40}: {{image: x}}}}", "spec.name.bad", "longer than 63 characters"),
        ("models: {}\nservices: {web: {image: x}}", "spec.key.unsupported", '"models" at the top level'),
        ("x-stackd: {prune: x}\nservices: {web: {image: x}}", "spec.key.unsupported", '"prune" under x-stackd'),
        ("volumes: {a: {external: true, driver: x}}\nservices: {web: {image: x}}", "spec.external.conflict", "cannot be set"),
        (
            "volumes: {a: {external: {name: x}, name: y}}\nservices: {web: {image: x}}",
            "spec.external.conflict",
            "has both name and",
        ),
        ("secrets: {a: }\nservices: {web: {image: x}}", "spec.type", "secrets.a must be a mapping"),
        (
            "secrets: {a: {file: ''}}\nservices: {web: {image: x}}",
            "spec.file.unnamed",
            "secrets.a.file does not specify a file",
        ),
        (
            "secrets: {a: {labels: {}}}\nservices: {web: {image: x}}",
            "spec.file.unnamed",
            "secrets.a does not specify the content",
        ),
        ("secrets: {a: {file: x, content: y}}\nservices: {web: {image: x}}", "spec.file.conflict", "both file and content"),
    ],
)  # fmt: skip
def test_invalid_stack_file_reports_code_and_message(text: str, code: str, message: str) -> None:
    problem = problem_of(text)
    assert problem.code == code
    assert message in problem.message


@pytest.mark.parametrize(
    ("pool", "message"),
    [
        ("gateway: 10.1.0.1", "sets a gateway or ip_range but no subnet"),
        ("ip_range: 10.1.4.0/24", "sets a gateway or ip_range but no subnet"),
        ("subnet: 10.1.0.0/16, gateway: 10.2.0.1", "gateway is outside the subnet 10.1.0.0/16"),
        ("subnet: 10.1.0.0/16, ip_range: 10.0.0.0/8", "ip_range is outside the subnet 10.1.0.0/16"),
    ],
)
def test_gateway_and_ip_range_need_a_subnet_that_contains_them(pool: str, message: str) -> None:
    problem = problem_of(service_file("", "networks: {default: {ipam: {config: [{" + pool + "}]}}}"))
    assert problem.code == "spec.network.pool"
    assert message in problem.message


def test_all_stack_file_errors_are_reported_at_once_in_file_order() -> None:
    found = problems_of("""
        services:
          web:
            imag: nginx
            deploy: {replicas: many}
            volumes: [data:/data]
          db:
            image: postgres
            env_file: nowhere.env
        secrets: {password: {file: gone}}
        """)
    assert [(problem.position and problem.position.line, problem.code) for problem in found] == [
        (3, "spec.image.missing"),
        (4, "spec.key.unknown"),
        (5, "spec.type"),
        (6, "spec.reference.undefined"),
        (9, "spec.file.missing"),
        (10, "spec.file.missing"),
    ]


def test_errors_beyond_the_first_fifty_are_only_counted() -> None:
    keys = "\n".join(f"key{number}: x" for number in range(80))
    found = problems_of(service_file(keys))
    assert len(found) == 51
    assert (found[-1].code, found[-1].message) == ("spec.more", "30 more errors are not shown")


def test_error_in_an_anchor_is_reported_once_at_its_definition() -> None:
    problem = problem_of("""
        x-common: &common
          image: nginx
          stop_signal: SIGFOO
        services:
          a: *common
          b: {<<: *common}
          c: *common
        """)
    assert (problem.code, problem.position and problem.position.line) == ("spec.signal.bad", 4)


def test_failed_interpolation_is_reported_once() -> None:
    problem = problem_of("services: {web: {image: '${IMAGE:?name an image}'}}")
    assert (problem.code, problem.message) == ("spec.variable.required", 'the variable "IMAGE" must be set: name an image')


def test_unknown_key_without_a_close_match_lists_the_valid_keys() -> None:
    problem = problem_of(service_file("deploy: {restart_policy: {zzz: 1}}"))
    assert problem.hint == "valid keys: condition, delay, max_attempts, window"


# Ports of several services


def test_two_services_cannot_publish_the_same_port() -> None:
    problem = problem_of("""
        services:
          a: {image: x, ports: ["8080:80"]}
          b: {image: x, ports: ["8080:81"]}
        """)
    assert problem.code == "spec.port.duplicate"
    assert problem.message == 'services.b.ports.0: port 8080/tcp is already published by the service "a" on line 3'


@pytest.mark.parametrize(
    "other",
    [
        "'8080:80/udp'",
        "'8081:80'",
        "'80'",
        "{target: 80, published: 8080, mode: host}",
    ],
)
def test_non_conflicting_published_ports_are_accepted(other: str) -> None:
    first = "{target: 80, published: 8080, mode: host}"
    assert not problems_of(f"services: {{a: {{image: x, ports: [{first}]}}, b: {{image: x, ports: [{other}]}}}}")


@pytest.mark.parametrize(
    ("first", "second", "clash"),
    [
        ("'127.0.0.1:80:80'", "'10.0.0.1:80:80'", False),
        ("'127.0.0.1:80:80'", "'80:81'", True),
        ("'80:81'", "'127.0.0.1:80:80'", True),
        ("'127.0.0.1:80:80'", "'127.0.0.1:80:81'", True),
    ],
)
def test_same_port_conflicts_only_if_the_host_ips_overlap(first: str, second: str, clash: bool) -> None:
    found = problems_of(f"services: {{a: {{image: x, ports: [{first}]}}, b: {{image: x, ports: [{second}]}}}}")
    assert [problem.code for problem in found] == ["spec.port.duplicate"] * clash


@pytest.mark.parametrize("ports", ["'80:80'", "{target: 80, published: 80, mode: host}"])
def test_host_mode_port_conflicts_with_the_same_ingress_port(ports: str) -> None:
    host = "{target: 80, published: 80, mode: host}"
    text = f"services: {{a: {{image: x, ports: [{host}]}}, b: {{image: x, ports: [{ports}, '80:81']}}}}"
    assert "spec.port.duplicate" in {problem.code for problem in problems_of(text)}


def test_number_of_published_ports_in_a_stack_is_limited() -> None:
    ranges = ", ".join(f"{first}-65535" for first in range(1, 100))
    services = ", ".join(f"s{number}: {{image: x, ports: [{ranges}]}}" for number in range(100))
    assert problem_of(f"services: {{{services}}}").code == "spec.limit.ports"


def test_dynamic_port_is_allowed_with_replicas_and_start_first() -> None:
    assert not problems_of(service_file("ports: [80]\ndeploy: {replicas: 3, update_config: {order: start-first}}"))


# Referenced files


def test_relative_bind_mount_is_rejected_without_a_project_directory() -> None:
    problem = problem_of(service_file("volumes: ['./html:/srv/html']"), directory=None)
    assert problem.code == "spec.mount.relative_in_git"
    assert not problems_of(service_file("volumes: ['/srv/html:/srv/html']"), directory=None)


def test_tilde_bind_mount_is_rejected_if_home_is_unset() -> None:
    assert problem_of(service_file("volumes: ['~/html:/srv/html']"), environment={}).code == "spec.mount.home"


@pytest.mark.parametrize(
    ("section", "size", "code"),
    [
        ("configs", 1000 * 1024, "spec.file.too_large"),
        ("secrets", 500 * 1024, "spec.file.too_large"),
        ("secrets", 0, "spec.file.empty"),
    ],
)
def test_oversized_or_empty_config_or_secret_is_rejected(section: str, size: int, code: str) -> None:
    text = service_file(f"{section}: [a]", f"{section}: {{a: {{file: a}}}}")
    assert problem_of(text, files={"a": b"x" * size}).code == code


@pytest.mark.parametrize("section", ["configs", "secrets"])
def test_config_or_secret_at_the_size_limit_is_accepted(section: str) -> None:
    size = {"configs": 1000, "secrets": 500}[section] * 1024 - 1
    load(service_file(f"{section}: [a]", f"{section}: {{a: {{file: a}}}}"), files={"a": b"x" * size})


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"A=1\n=2\n", "is missing a variable name on line 2"),
        (b"A B=1\n", 'has whitespace in the variable name "A B" on line 1'),
        (b"A=\xff\n", "is not valid UTF-8"),
        (b"A=\0\n", "contains a NUL byte on line 1"),
    ],
)
def test_malformed_env_file_is_rejected_with_its_line(content: bytes, message: str) -> None:
    problem = problem_of(service_file("env_file: app.env"), files={"app.env": content})
    assert problem.code == "spec.env_file.bad"
    assert message in problem.message


def test_total_size_of_configs_is_limited() -> None:
    configs = ", ".join(f"c{number}: {{file: a}}" for number in range(100))
    found = problems_of(service_file("", f"configs: {{{configs}}}"), files={"a": b"x" * 1_000_000})
    assert {problem.code for problem in found} == {"spec.limit.files"}


@pytest.mark.parametrize("target", ["/", "..", "../.."])
def test_config_target_cannot_be_the_root_directory(target: str) -> None:
    text = service_file(f"configs: [{{source: a, target: {target}}}]", "configs: {a: {file: a}}")
    assert problem_of(text, files={"a": b"1"}).code == "spec.mount.bad"


def test_config_and_secret_cannot_have_the_same_target() -> None:
    text = service_file(
        "configs: [{source: a, target: /run/secrets/b}]\nsecrets: [b]",
        "configs: {a: {file: a}}\nsecrets: {b: {file: b}}",
    )
    assert problem_of(text, files={"a": b"1", "b": b"2"}).code == "spec.mount.duplicate"


def test_exception_for_several_stack_file_errors_shows_the_first_and_counts_the_rest() -> None:
    with pytest.raises(SpecErrors) as caught:
        load("services: {web: {imag: x}}")
    assert str(caught.value).startswith(
        "shop/stack.yaml:1:12: error[spec.image.missing]: services.web has no image (and 1 more)"
    )


@pytest.mark.parametrize(
    ("key", "hint"),
    [
        ("wave", "depends_on: {SERVICE: {condition: service_healthy}}"),
        ("health_gate", "depends_on: {SERVICE: {condition: service_healthy}}"),
        ("hooks", "deploy.mode: replicated-job"),
        ("approval", "{approval: manual}"),
        ("prune", "{prune: manual}"),
        ("moved_from", "keeps the data in its volumes"),
    ],
)
def test_unsupported_x_stackd_key_hints_at_its_alternative(key: str, hint: str) -> None:
    problem = problem_of(service_file(f"x-stackd: {{{key}: 1}}"))
    assert problem.code == "spec.key.unsupported"
    assert hint in (problem.hint or "")
