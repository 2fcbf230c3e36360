"""Tests of multi-file stacks (override files, `include`, `extends`) and of profiles."""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from pathlib import Path
from textwrap import dedent

import pytest

from stackd.base.errors import Problem, SpecErrors
from stackd.spec.assemble import MAX_DEPTH, MAX_FILES
from stackd.spec.files import DictFiles
from stackd.spec.load import LoadedStack, load_document, load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.render import render
from stackd.spec.stack import FailureAction, MountType, RestartCondition, ServiceSpec, UpdateConfig
from tests.support.stack_files.official_client import DIRECTORY, ENVIRONMENT, differences, read_yaml

MERGED = Path(__file__).parents[2] / "fixtures" / "merged"


def load(
    *texts: str, files: Mapping[str, str] = {}, environment: Mapping[str, str] = {}, profiles: tuple[str, ...] = ()
) -> LoadedStack:
    """Load a stack from `texts`, with later ones overriding earlier ones. `files` are next to the first one."""
    first, *others = [dedent(text).encode() for text in texts]
    side_files = DictFiles({path: dedent(text).encode() for path, text in files.items()}, directory="/srv/shop")
    around = LoadContext("shop/stack.yaml", "shop", side_files, environment, profiles=frozenset(profiles))
    return load_stack(first, around, [FileText(text, f"more/override{number}.yaml") for number, text in enumerate(others)])


def service(name: str, *texts: str, **options: object) -> ServiceSpec:
    spec = load(*texts, **options).spec  # type: ignore[arg-type]
    return next(service for service in spec.services if service.name == name)


def problems_of(*texts: str, **options: object) -> tuple[Problem, ...]:
    with pytest.raises(SpecErrors) as caught:
        load(*texts, **options)  # type: ignore[arg-type]
    return caught.value.problems


def problem_of(*texts: str, **options: object) -> Problem:
    found = problems_of(*texts, **options)
    assert len(found) == 1, [f"{problem.position}: {problem.message}" for problem in found]
    return found[0]


# Override files


def test_override_file_is_merged_like_the_docker_cli_does() -> None:
    loaded = load_document(
        (MERGED / "base.yml").read_bytes(),
        LoadContext("base.yml", None, DictFiles({}, directory=DIRECTORY), ENVIRONMENT),
        [FileText((MERGED / "override.yml").read_bytes(), "override.yml")],
    )
    ours = read_yaml(render_text(render(loaded.written, DIRECTORY, ENVIRONMENT)))
    assert differences(ours, read_yaml((MERGED / "config.yml").read_bytes())) == [
        # In stackd, false and zero also override. The Docker CLI treats them as unset.
        ".services.web.init: False is not True",
        ".services.web.stop_grace_period: '0s' is not '5s'",
        ".services.web.tty: missing",
    ]


def render_text(document: object) -> bytes:
    from stackd.spec.yaml.writer import yaml_text

    return yaml_text(document).encode()


def test_override_file_changes_and_adds_services() -> None:
    spec = load(
        "services: {web: {image: a, user: x}}",
        "services: {web: {image: b}, db: {image: c}}",
        "services: {web: {deploy: {replicas: 3}}}",
    ).spec
    assert [(service.name, service.task.container.image) for service in spec.services] == [("db", "c"), ("web", "b")]
    assert spec.services[1].task.container.user == "x"
    assert spec.services[1].settings.replicas == 3


def test_override_replaces_commands_and_appends_to_other_lists() -> None:
    container = service(
        "web",
        "services: {web: {image: a, command: [x, y], dns: [1.1.1.1, 1.1.1.2], healthcheck: {test: [CMD, a], retries: 5}}}",
        "services: {web: {command: [z], dns: [1.1.1.3], healthcheck: {test: [CMD, b]}}}",
    ).task.container
    assert container.command == ("z",)
    assert container.dns_servers == ("1.1.1.1", "1.1.1.2", "1.1.1.3")
    assert container.healthcheck is not None
    assert (container.healthcheck.test, container.healthcheck.retries) == (("CMD", "b"), 5)


def test_service_in_an_override_file_needs_no_image() -> None:
    assert service("web", "services: {web: {image: a}}", "services: {web: {tty: true}}").task.container.tty


def test_override_merges_ports_by_number_and_protocol() -> None:
    ports = service("web", "services: {web: {image: a, ports: ['53:53', '53:53/udp']}}", "services: {web: {ports: ['53:54']}}")
    assert [(port.target, port.protocol) for port in ports.task.ports] == [(53, "udp"), (54, "tcp")]


def test_error_in_an_override_file_points_to_that_file() -> None:
    first = """
        services:
          web:
            image: a
            deploy: {mode: global}
        """
    second = """
        services:
          web:
            volumes: [data:/data]
            deploy:
              replicas: 2
        """
    found = problems_of(first, second)
    assert [(str(problem.position), problem.code) for problem in found] == [
        ("more/override0.yaml:4:15", "spec.reference.undefined"),
        ("more/override0.yaml:6:7", "spec.deploy.mode"),
    ]


def test_file_position_of_a_key_is_found_in_both_base_and_override_files() -> None:
    sources = load("services: {web: {image: a, user: x}}", "services:\n  web:\n    image: b\n").sources
    assert str(sources.position("services.web.image")) == "more/override0.yaml:3:12"
    assert str(sources.position("services.web.user")) == "shop/stack.yaml:1:34"


# extends


def test_service_inherits_from_the_service_it_extends() -> None:
    web = service(
        "web",
        """
        services:
          base: {image: a, environment: {A: 1, B: 1}, command: [x], ports: ["80:80"], labels: {a: b}}
          web:
            extends: base
            environment: {B: 2}
            command: [y]
        """.replace('ports: ["80:80"], ', ""),
    )
    assert web.task.container.env == ("A=1", "B=2")
    assert web.task.container.command == ("y",)
    assert web.task.container.labels == (("a", "b"),)


def test_extends_resolves_paths_relative_to_the_base_file() -> None:
    files = {
        "common/base.yaml": """
            services:
              app:
                image: a
                env_file: app.env
                volumes: ["./html:/srv", "~/x:/x", "/abs:/abs"]
            """,
        "common/app.env": "A=1\n",
    }
    web = service(
        "web",
        "services: {web: {extends: {file: common/base.yaml, service: app}}}",
        files=files,
        environment={"HOME": "/home/ann"},
    )
    assert web.task.container.env == ("A=1",)
    assert [mount.source for mount in web.task.container.mounts] == ["/abs", "/srv/shop/common/html", "/home/ann/x"]


def test_files_used_by_extends_and_their_env_files_are_listed_for_change_detection() -> None:
    files = {"base.yaml": "services: {app: {image: a, env_file: app.env}}", "app.env": "A=1"}
    loaded = load("services: {web: {extends: {file: base.yaml, service: app}}}", files=files)
    assert loaded.side_files == (".env", ".env.enc", "app.env", "app.env.enc", "base.yaml")


def test_error_in_an_extended_service_points_to_the_base_file() -> None:
    files = {"base.yaml": "services:\n  app:\n    image: a\n    stop_signal: SIGFOO\n    volumes: [data:/data]\n"}
    found = problems_of("services: {web: {extends: {file: base.yaml, service: app}}}", files=files)
    assert [str(problem.position) for problem in found] == ["shop/base.yaml:4:18", "shop/base.yaml:5:15"]


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("services: {a: {image: x, extends: a}}", "spec.extends.cycle"),
        ("services: {a: {image: x, extends: nothing}}", "spec.extends.bad"),
        ("services: {a: {image: x, extends: {file: other.yaml}}}", "spec.extends.bad"),
        ("services: {a: {image: x, extends: {file: other.yaml, service: b}}}", "spec.file.missing"),
        ("services: {a: {image: x, extends: {file: ../../x.yaml, service: b}}}", "spec.file.escapes"),
    ],
)
def test_invalid_extends_is_rejected(text: str, code: str) -> None:
    assert problem_of(text).code == code


def test_extends_cycle_across_files_is_rejected() -> None:
    files = {"b.yaml": "services: {b: {image: x, extends: {file: c.yaml, service: c}}}"}
    files["c.yaml"] = "services: {c: {image: x, extends: {file: b.yaml, service: b}}}"
    found = problems_of("services: {a: {image: x, extends: {file: b.yaml, service: b}}}", files=files)
    assert "spec.extends.cycle" in {problem.code for problem in found}


def test_extends_depth_is_limited() -> None:
    services = ", ".join(f"s{n}: {{image: x, extends: s{n + 1}}}" for n in range(MAX_DEPTH + 5))
    found = problems_of(f"services: {{{services}, s{MAX_DEPTH + 5}: {{image: x}}}}")
    assert {problem.code for problem in found} == {"spec.limit.depth"}


def test_total_values_inherited_through_extends_are_limited() -> None:
    base = ", ".join(f"V{n}: x" for n in range(2000))
    services = ", ".join(f"s{n}: {{extends: base}}" for n in range(400))
    found = problems_of(f"services: {{base: {{image: x, environment: {{{base}}}}}, {services}}}")
    assert "spec.limit.values" in {problem.code for problem in found}


# !reset and !override

TAGGED = """
    services:
      web:
        image: a
        user: u
        ports: ["80:80"]
        environment: {A: "1", B: "2"}
        env_file: more.env
        healthcheck: {test: [CMD, x], retries: 3}
        deploy: {replicas: 3, labels: {tier: front}}
        networks: {front: {aliases: [w]}, back: }
        x-stackd: {fence: true, update: {progress_deadline: 1m}}
        x-note: {a: 1}
      db: {image: b}
    networks: {front: , back: }
    """


def test_reset_and_override_tags_discard_base_values() -> None:
    upper = """
        services:
          web:
            ports: !override ["81:81"]
            environment: {B: !reset null, C: "3"}
            deploy: !override {replicas: 2}
            networks: !override [back]
            healthcheck: {retries: !reset }
            x-stackd: {fence: !reset null, update: {progress_deadline: !reset null}}
            user: !reset null
          db: !reset null
        """
    spec = load(TAGGED, upper, files={"more.env": "M=1"}).spec
    (web,) = spec.services
    assert [port.published for port in web.task.ports] == [81]
    assert web.task.container.env == ("A=1", "C=3", "M=1")
    assert (web.settings.replicas, web.settings.labels) == (2, ())
    assert [network.network for network in web.task.networks] == ["shop_back"]
    assert web.task.container.healthcheck is not None
    assert (web.task.container.healthcheck.test, web.task.container.healthcheck.retries) == (("CMD", "x"), 0)
    assert (web.task.fence, web.task.container.user) == (False, "")
    assert web.settings.update == UpdateConfig(failure_action=FailureAction.ROLLBACK)


def test_reset_and_override_tags_apply_to_extends_and_include() -> None:
    files = {"a.yaml": "services: {db: {image: x, user: u}}", "b.yaml": "services: {db: {user: !reset null}}"}
    text = """
        include: [{path: [a.yaml, b.yaml]}]
        services:
          base: {image: x, labels: {a: "1"}, command: run}
          web: {extends: base, labels: !override {b: "2"}, command: !reset null, x-note: !reset null}
        """
    assert service("db", text, files=files).task.container.user == ""
    web = service("web", text, files=files).task.container
    assert (web.labels, web.command) == ((("b", "2"),), None)


def test_reset_tag_removes_a_value_merged_from_an_anchor() -> None:
    text = "x-base: &base {image: x, user: u}\nservices: {web: {<<: *base, user: !reset null}}"
    assert service("web", text).task.container.user == ""


def test_reset_and_override_tags_are_allowed_without_a_base_value() -> None:
    assert service("web", "services: {web: {image: a, ports: !override ['80:80'], user: !reset null}}").task.ports


@pytest.mark.parametrize(
    "upper",
    [
        "services: {web: {ports: [!reset '80:80']}}",
        "services: {web: {volumes: [{type: volume, target: !override /a}]}}",
        "services: {web: {extends: !reset null}}",
        "services: {web: {env_file: !reset null}}",
        "services: {web: {usr: !reset null}}",
        "include: !reset null",
        "!override {services: {}}",
        "services: {web: {!reset user: a}}",
    ],
)
def test_misplaced_reset_and_override_tags_are_rejected(upper: str) -> None:
    assert "spec.yaml.tag" in {problem.code for problem in problems_of(TAGGED, upper, files={"more.env": "M=1"})}


# include


def test_include_adds_services_and_top_level_objects() -> None:
    files = {
        "db/stack.yaml": """
            services: {db: {image: postgres, volumes: [data:/data, ./init:/init], secrets: [pw]}}
            volumes: {data: }
            secrets: {pw: {file: pw.txt}}
            """,
        "db/pw.txt": "hush",
    }
    spec = load("include: [db/stack.yaml]\nservices: {web: {image: a, depends_on: [db]}}", files=files).spec
    db, web = spec.services
    assert [mount.source for mount in db.task.container.mounts] == ["shop_data", "/srv/shop/db/init"]
    assert [secret.data for secret in spec.secrets] == [b"hush"]
    assert web.settings.depends_on[0].service == "db"


def test_include_applies_its_override_files() -> None:
    files = {"a.yaml": "services: {db: {image: x, user: u}}", "b.yaml": "services: {db: {image: y}}"}
    text = "include: [{path: [a.yaml, b.yaml]}]\nservices: {web: {image: a}}"
    db = service("db", text, files=files)
    assert (db.task.container.image, db.task.container.user) == ("y", "u")


def test_include_project_directory_sets_the_base_of_relative_paths() -> None:
    files = {"sub/a.yaml": "services: {db: {image: x, volumes: ['./d:/d']}}"}
    db = service("db", "include: [{path: sub/a.yaml, project_directory: .}]\nservices: {web: {image: a}}", files=files)
    assert db.task.container.mounts[0].source == "/srv/shop/d"


def test_project_variables_take_precedence_over_those_of_an_included_file() -> None:
    files = {
        "db/stack.yaml": "services: {db: {image: 'x:${TAG}-${COLOUR}-${SIZE:-s}', environment: [SHADE]}}",
        "db/.env": "TAG=9\nCOLOUR=blue\nSHADE=dark\n",
        "more.env": "COLOUR=red\nSIZE=${COLOUR}l\n",
    }
    tag = {"TAG": "1.4"}
    db = service("db", "include: [db/stack.yaml]\nservices: {web: {image: a}}", files=files, environment=tag)
    assert (db.task.container.image, db.task.container.env) == ("x:1.4-blue-s", ("SHADE=dark",))
    other = "include: [{path: db/stack.yaml, env_file: [more.env]}]\nservices: {web: {image: '${COLOUR:-a}'}}"
    loaded = load(other, files=files, environment=tag)
    assert loaded.spec.services[0].task.container.image == "x:1.4-red-redl"
    assert loaded.spec.services[1].task.container.image == "a"
    assert set(loaded.side_files) == {".env", ".env.enc", "db/stack.yaml", "more.env", "more.env.enc"}


def test_missing_env_file_of_an_include_is_an_error() -> None:
    files = {"a.yaml": "services: {db: {image: x}}"}
    problem = problem_of("include: [{path: a.yaml, env_file: gone.env}]\nservices: {web: {image: a}}", files=files)
    assert (problem.code, problem.message) == ("spec.file.missing", 'include.0: file "gone.env" not found')


def test_include_path_is_interpolated() -> None:
    files = {"1.4.yaml": "services: {db: {image: x}}"}
    assert (
        service("db", "include: ['${TAG}.yaml']\nservices: {web: {image: a}}", files=files, environment={"TAG": "1.4"}).name
        == "db"
    )


def test_file_included_twice_is_loaded_once() -> None:
    files = {"a.yaml": "include: [c.yaml]", "b.yaml": "include: [c.yaml]", "c.yaml": "services: {c: {image: x}}"}
    assert [service.name for service in load("include: [a.yaml, b.yaml]", files=files).spec.services] == ["c"]


@pytest.mark.parametrize(
    ("files", "code"),
    [
        ({"a.yaml": "services: {web: {image: b}}"}, "spec.include.conflict"),
        ({"a.yaml": "include: [a.yaml]\nservices: {x: {image: b}}"}, "spec.include.cycle"),
        ({}, "spec.file.missing"),
    ],
)
def test_conflicting_cyclic_or_missing_include_is_rejected(files: Mapping[str, str], code: str) -> None:
    assert problem_of("include: a.yaml\nservices: {web: {image: a}}", files=files).code == code


def test_number_of_files_in_a_stack_is_limited() -> None:
    files = {f"f{n}.yaml": f"services: {{s{n}: {{image: x}}}}" for n in range(MAX_FILES + 1)}
    found = problems_of(f"include: [{', '.join(files)}]", files=files)
    assert {problem.code for problem in found} == {"spec.limit.files"}


def test_syntax_error_in_an_included_file_points_to_that_file() -> None:
    problem = problem_of("include: a.yaml\nservices: {web: {image: a}}", files={"a.yaml": "services:\n  web: [\n"})
    assert (problem.code, problem.position and problem.position.file) == ("spec.yaml.syntax", "shop/a.yaml")


# Env files


def test_optional_env_file_may_be_missing() -> None:
    loaded = load("services: {web: {image: a, env_file: [{path: no.env, required: false}]}}")
    assert loaded.spec.services[0].task.container.env == ()
    assert loaded.side_files == (".env", ".env.enc", "no.env", "no.env.enc")


def test_env_file_of_an_override_wins_over_the_base_environment() -> None:
    texts = ("services: {web: {image: a, environment: {A: one}}}", "services: {web: {env_file: a.env}}")
    assert service("web", *texts, files={"a.env": "A=two"}).task.container.env == ("A=two",)


# Profiles


PROFILED = """
    services:
      web: {image: a, depends_on: [debug]}
      debug: {image: a, profiles: [debug, all]}
    """


@pytest.mark.parametrize(
    ("profiles", "environment", "expected"),
    [
        ((), {}, ["web"]),
        (("other",), {}, ["web"]),
        (("debug",), {}, ["debug", "web"]),
        ((), {"COMPOSE_PROFILES": "x,all"}, ["debug", "web"]),
        (("*",), {}, ["debug", "web"]),
    ],
)
def test_service_with_profiles_is_included_only_if_one_is_active(
    profiles: tuple[str, ...], environment: Mapping[str, str], expected: list[str]
) -> None:
    spec = load(PROFILED, profiles=profiles, environment=environment).spec
    assert [service.name for service in spec.services] == expected


def test_dependency_on_a_service_without_an_active_profile_causes_a_warning() -> None:
    (warning,) = load(PROFILED).warnings
    assert warning.message == 'services.web.depends_on: the service "debug" has no active profile'


def test_stack_without_any_active_service_is_rejected() -> None:
    problem = problem_of("services: {web: {image: a, profiles: [x]}}")
    assert (problem.code, problem.message) == ("spec.services.missing", "no service has an active profile")


# Dependencies


def test_dependency_cycle_is_reported_once() -> None:
    problem = problem_of(
        """
        services:
          a: {image: x, depends_on: [b]}
          b: {image: x, depends_on: [c]}
          c: {image: x, depends_on: {b: {condition: service_healthy}}}
          d: {image: x, depends_on: [a, c]}
        """
    )
    assert problem.message == "dependency cycle between services: b -> c -> b"


# x-stackd


def test_services_inherit_top_level_x_stackd_settings() -> None:
    text = """
        x-stackd: {executor: docker, fence: true, drain: start-first}
        services:
          a: {image: x}
          b: {image: x, x-stackd: {executor: process, fence: false, drain: stop-first}}
        """
    a, b = load(text).spec.services
    assert (a.task.executor, a.task.fence, a.settings.drain_start_first) == ("docker", True, True)
    assert (b.task.executor, b.task.fence, b.settings.drain_start_first) == ("process", False, False)


def test_top_level_x_stackd_of_an_override_applies_to_all_services() -> None:
    files = {"part.yaml": "x-stackd: {executor: docker}\nservices: {c: {image: x}}"}
    texts = (
        "include: part.yaml\nservices: {a: {image: x}, b: {image: x, x-stackd: {fence: false}}}",
        "x-stackd: {fence: true}",
    )
    a, b, c = load(*texts, files=files).spec.services
    assert [(each.task.executor, each.task.fence) for each in (a, b, c)] == [
        ("container", True),
        ("container", False),
        ("docker", True),
    ]


def test_extends_merges_x_stackd_and_keeps_settings_that_only_the_base_service_has() -> None:
    text = """
        services:
          a: {image: x, restart: on-failure, tmpfs: /t, x-stackd: {fence: true}}
          b: {extends: a, x-stackd: {executor: process}}
        """
    b = service("b", text)
    assert (b.task.executor, b.task.fence) == ("process", True)
    assert b.task.restart.condition is RestartCondition.ON_FAILURE
    assert [mount.type for mount in b.task.container.mounts] == [MountType.TMPFS]


def test_extends_that_is_too_deep_reports_only_the_limit_and_not_the_missing_image() -> None:
    services = ", ".join(f"s{n}: {{extends: s{n + 1}}}" for n in range(40))
    assert {problem.code for problem in problems_of(f"services: {{{services}, s40: {{image: x}}}}")} == {"spec.limit.depth"}


def test_env_files_that_are_too_large_together_are_refused_before_any_is_parsed(monkeypatch) -> None:
    files = {"big.env": "A=" + "x" * 1_000_000, "small.env": "A=b"}
    services = ", ".join(f"s{n}: {{image: x, env_file: FILE}}" for n in range(70))
    assert len(load(f"services: {{{services}}}".replace("FILE", "small.env"), files=files).spec.services) == 70
    monkeypatch.setattr("stackd.spec.env.env_file.parse", lambda *_, **__: pytest.fail("a file was parsed"))
    assert problem_of(f"services: {{{services}}}".replace("FILE", "big.env"), files=files).code == "spec.limit.files"


@pytest.mark.parametrize("mistake", ["imagee: x", "depends_on: {ss0: {condition: service_started}}", "networks: [bakc]"])
def test_hints_are_searched_only_for_the_first_of_many_errors(monkeypatch, mistake: str) -> None:
    searches, search = [], difflib.get_close_matches
    monkeypatch.setattr(difflib, "get_close_matches", lambda *given, n: searches.append(given[0]) or search(*given, n=n))
    monkeypatch.setattr("stackd.spec.diagnostics.problems.MAX_SEARCHED", 60)
    services = ", ".join(f"s{n}: {{image: x, {mistake}}}" for n in range(120))
    *shown, _more = problems_of(f"networks: {{back: }}\nservices: {{{services}}}")
    assert "did you mean" in shown[0].hint
    assert len(searches) <= 60
