"""Tests `stackd import repo`, and what `stackd validate` foresees in a checkout."""

from __future__ import annotations

import json
import shlex

import pytest

from tests.support.builders.variables import RECIPIENT, encrypted
from tests.support.stack_files.repositories import STACK, Layout

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

NEEDY = """\
services:
  app:
    image: vault:${TAG:?}
    env_file: .env
    volumes: [./data:/data, /opt/keys:/keys, /srv/media:/media]
    secrets: [token]
    networks: [proxy, shared]
    pid: host
networks: {proxy: {external: true}, shared: {external: true}}
secrets: {token: {external: true}}
"""


@pytest.fixture
def checkout(tmp_path):
    files = {
        ".gitignore": ".env\n",
        "vault/compose.yaml": NEEDY,
        "vault/.env": "TAG=1\n",
        "web/compose.yaml": f"{STACK}networks: {{default: {{name: shared}}}}\n",
    }
    return Layout(files, ()).create(tmp_path / "repo")


def test_import_repo_writes_only_stackd_yaml_and_lists_the_remaining_steps_with_commands(stackd, checkout):
    done = stackd("import", "repo", str(checkout.path), "-o", "json")
    report = json.loads(done.out)
    assert checkout.git("status", "--short") == "?? .stackd.yaml"
    needs = {key: value for key, value in report["stacks"][0].items() if value}
    assert needs == {
        "name": "vault",
        "file": "vault/compose.yaml",
        "files": ["vault/compose.yaml"],
        "dialect": {"name": "swarm", "reason": "only Swarm uses secrets.token.external", "guessed": False},
        "host_access": ["/opt/keys", "host"],
        "external_networks": ["proxy", "shared"],
        "external_secrets": ["token"],
        "variables": ["TAG"],
        "files_not_in_git": ["vault/.env"],
        "volumes": [{"name": "vault_data", "path": "vault/data"}],
        "differences": ["app would get other values for TAG, image"],
    }
    commands = report["commands"]
    assert {"stackd source add NAME --git URL --allow host", "stackd secret create token FILE"} <= set(commands)
    assert [command for command in commands if " network " in command] == ["stackd network create proxy"]


def test_import_never_overwrites_settings_and_a_dry_run_writes_nothing(stackd, checkout):
    settings = checkout.path / ".stackd.yaml"
    assert "was not written. Proposed settings:" in stackd("import", "repo", str(checkout.path), "--dry-run").out
    assert not settings.exists()
    settings.write_text("approval: manual\n")
    assert "exists and was not changed" in stackd("import", "repo", str(checkout.path)).out
    assert settings.read_text() == "approval: manual\n"


def test_validate_warns_of_what_a_git_source_would_refuse_and_fails_with_the_git_option(stackd, checkout):
    plain, strict = (stackd("validate", "-f", str(checkout.path), *option) for option in ((), ("--git",)))
    assert (plain.code, strict.code) == (0, 1)
    assert 'warning[spec.file.missing]: from git: services.app.env_file: file ".env" not found' in plain.out
    assert "error[spec.variable.required]: from git:" in strict.out


def test_validate_summarizes_harmless_warnings_in_one_line(stackd, tmp_path):
    file = tmp_path / "a.yaml"
    file.write_text("services: {a: {image: a, build: ., attach: false}, b: {image: b, build: .}}\n")
    assert stackd("validate", "-f", str(file)).out.count("warning[") == 1
    assert stackd("validate", "-f", str(file), "--all").out.count("warning[") == 3


def imported(stackd, tmp_path, files):
    checkout = Layout(files, ()).create(tmp_path / "repo")
    return checkout, json.loads(stackd("import", "repo", str(checkout.path), "-o", "json").out)


def test_import_repo_reports_variables_from_a_gitignored_env_file_even_if_they_have_a_default(stackd, tmp_path):
    files = {
        ".gitignore": ".env\n",
        "web/.env": "TAG=2\nUNUSED=1\nCOMPOSE_PROFILES=all\nCOMPOSE_PROJECT_NAME=site\n",
        "web/compose.yaml": "services: {app: {image: 'app:${TAG:-1}', volumes: ['~/media:/media']}}",
    }
    _, report = imported(stackd, tmp_path, files)
    (stack,) = report["stacks"]
    assert (stack["name"], stack["variables"], stack["errors"]) == ("site", ["COMPOSE_PROFILES", "HOME", "TAG"], [])


def test_validate_warns_if_an_optional_file_exists_locally_but_is_ignored_by_git(stackd, tmp_path):
    checkout, _ = imported(stackd, tmp_path, {".gitignore": ".env\n", "web/.env": "TAG=2\n", "web/compose.yaml": STACK})
    assert "from git: web/.env is ignored by git" in stackd("validate", "--git", "-f", str(checkout.path)).out


def test_two_stacks_may_define_the_same_network_but_may_not_publish_the_same_port(stackd, tmp_path):
    text = "services: {app: {image: app, ports: ['80:80']}}\nnetworks: {default: {name: edge%s}}"
    checkout, report = imported(stackd, tmp_path, {"a/compose.yaml": text % "", "b/compose.yaml": text % ", attachable: true"})
    found = [(one["external_networks"], [error["code"] for error in one["errors"]]) for one in report["stacks"]]
    assert found == [(["edge"], []), ([], ["deploy.port.conflict"])]
    done = stackd("validate", "--git", "-f", str(checkout.path), "-o", "json")
    assert (done.code, [one["code"] for one in json.loads(done.out)["items"]]) == (1, ["deploy.port.conflict"])


def test_bind_mounted_directory_may_become_a_volume_with_the_name_of_an_unused_volume(stackd, tmp_path):
    text = "services: {app: {image: app, volumes: [%s]}}\nvolumes: {data: {}}"
    files = {"a/compose.yaml": text % "./data:/a", "b/compose.yaml": text % "./data:/a, data:/b"}
    _, report = imported(stackd, tmp_path, files)
    assert [[error["code"] for error in one["errors"]] for one in report["stacks"]] == [[], ["spec.mount.relative_in_git"]]


def test_file_named_after_an_environment_is_not_a_stack_of_that_name(stackd, tmp_path):
    _, report = imported(
        stackd, tmp_path, {"dns/compose.yaml": STACK, "dns/test.docker-compose.yml": STACK, "x/compose-example.yml": STACK}
    )
    assert [one["name"] for one in report["stacks"]] == ["dns"]


def test_files_of_other_tools_are_excluded_and_do_not_outrank_a_compose_file(stackd, tmp_path):
    files = {"shop/compose.yaml": STACK, "shop/stack.yml": "- hosts: all", "_config.yml": "include: [menu.md]", "menu.md": "*"}
    checkout, report = imported(stackd, tmp_path, files)
    assert ([one["file"] for one in report["stacks"]], report["settings"]["dialect"]) == (["shop/compose.yaml"], "compose")
    assert stackd("validate", "--git", "-f", str(checkout.path)).code == 0


def app(settings):
    return f"services: {{app: {{image: app, {settings}}}}}\n"


DEFAULTED = "environment: ['PASSWORD=${PASS:-changeme}']"


@pytest.mark.parametrize(
    ("settings", "files", "difference"),
    [
        (DEFAULTED, {"a/.env": "PASS=hunter2"}, "app would get other values for PASSWORD"),
        ("", {"a/compose.override.yaml": app("user: me")}, "app would get other values for user"),
        ("volumes: ['./conf:/conf']", {"a/conf/a.ini": "x"}, "later commits to a/conf would not reach"),
        ("volumes: ['./conf:/conf:ro']", {"a/conf/a.ini": "x", "a/conf/.env": "x"}, "such as a/conf/.env"),
        ("volumes: ['../media:/m']", {"b/compose.yaml": app("volumes: ['../media/tv:/m']")}, "no longer be shared with b"),
        ("volumes: ['./conf:/conf:ro', './data:/data']", {"a/conf/a.ini": "x", "a/data/.gitkeep": ""}, None),
    ],
)
def test_import_names_each_difference_from_the_checkout_without_values(stackd, tmp_path, settings, files, difference):
    _, report = imported(stackd, tmp_path, {".gitignore": ".env\n*.override.*\n", "a/compose.yaml": app(settings), **files})
    assert [difference in one for one in report["stacks"][0]["differences"]] == ([True] if difference else [])
    assert "hunter2" not in str(report)


def test_password_that_would_become_its_default_fails_validation(stackd, tmp_path):
    files = {".gitignore": ".env", "a/.env": "PASS=hunter2", "a/compose.yaml": app(DEFAULTED)}
    checkout, report = imported(stackd, tmp_path, files)
    done = stackd("validate", "--git", "-f", str(checkout.path))
    assert (report["stacks"][0]["variables"], done.code, "error[spec.variable.unavailable]" in done.out) == (["PASS"], 1, True)


def test_printed_command_supplies_the_variables_and_validate_finds_a_missing_one(stackd, tmp_path):
    stack = app(f"env_file: .env, ports: ['$PORT:80'], hostname: $NAME, {DEFAULTED}")
    files = {
        ".gitignore": ".env",
        ".sops.yaml": f"creation_rules: [{{age: {RECIPIENT}}}]",
        "a/.env": "PASS=hunter2\nPORT=8080\nNAME=a\nDB_HOST=db\n",
        "a/compose.yaml": stack,
    }
    checkout, report = imported(stackd, tmp_path, files)
    assert "env:" not in str(report["commands"])
    (command,) = (command for command in report["commands"] if " encrypt " in command)
    assert command.endswith("/a/.env.enc --plain NAME --plain PORT")
    assert stackd(*shlex.split(command)[1:]).code == 0
    assert "compose.yaml): ready" in stackd("import", "repo", str(checkout.path)).out
    assert stackd("validate", "--git", "-f", str(checkout.path)).out == "1 file, no errors\n"
    assert "PASSWORD: ${PASS?}" in stackd("config", "-f", str(checkout.path / "a")).out.replace('"', "")

    (checkout.path / "a/compose.yaml").write_text(stack.replace("PASS:-changeme", "NEW"))
    done = stackd("validate", "--git", "-f", str(checkout.path))
    assert (done.code, "${NEW} would be empty" in done.out) == (1, True)

    (checkout.path / "a/.env").write_text("NEW=laptop")
    said = stackd("validate", "--git", "-f", str(checkout.path)).out
    assert ("secret edit" in said, "secret encrypt" in said) == (True, False)


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [("DB_PASSWORD=hunter2", True), ("URL=redis://:hunter2@db", True), ("DB_PASSWORD=", False), ("TLS_KEY=/key.pem", False)],
)
def test_validate_warns_of_a_plain_password_in_git(stackd, tmp_path, line, is_reported):
    checkout, _ = imported(stackd, tmp_path, {"a/app.env": line, "a/compose.yaml": app("env_file: app.env")})
    said = stackd("validate", "--git", "-f", str(checkout.path)).out
    assert ("warning[spec.env_file.secret]" in said) == is_reported
    assert "hunter2" not in said


def test_commands_cover_fixed_addresses_and_middlewares_from_files(stackd, tmp_path):
    text = app("networks: {lan: {ipv4_address: 172.30.5.9}}, labels: {traefik.http.routers.a.middlewares: auth@file}")
    _, report = imported(stackd, tmp_path, {"a/compose.yaml": text + "networks: {lan: {external: true}}"})
    wanted = {"stackd network create lan --subnet 172.30.5.0/24", "stackd cluster update --middlewares FILE"}
    assert wanted <= set(report["commands"])


OVERLAY = "services: {app: {user: ann}}"
FOR_SWARM = app("deploy: {mode: global}")


@pytest.mark.parametrize(
    ("files", "stacks", "doubtful"),
    [
        ({"a/compose.deploy.yml": STACK, "a/compose.prod.yml": STACK}, [], "a/compose.deploy.yml a/compose.prod.yml"),
        ({"a/compose.dev.yml": STACK, "a/compose.prod.yml": STACK}, ["a/compose.prod.yml"], ""),
        ({"a.yml": STACK, "live.yml": OVERLAY, "b.yml": STACK.replace("app:", "db:")}, ["b.yml"], "a.yml live.yml"),
        ({"a/compose.yml": STACK, "a/compose.live.yml": OVERLAY}, ["a/compose.yml"], "a/compose.live.yml"),
        ({"a/compose.yml": STACK, "a/compose.prod.yml": OVERLAY}, ["a/compose.yml a/compose.prod.yml"], ""),
        (
            {"compose.yml": STACK, "compose.override.yml": OVERLAY, "compose.prod.yml": STACK},
            ["compose.yml compose.prod.yml"],
            "",
        ),
        ({"docker-compose.yml": STACK, "docker-compose-production.yml": STACK}, ["docker-compose-production.yml"], ""),
        ({"compose.yml": STACK, "compose.prod.yml": STACK.replace("app:", "db:")}, [], "compose.prod.yml compose.yml"),
        (
            {"compose.yml": STACK, "compose.prod.yml": OVERLAY, "compose.production.yml": OVERLAY},
            [],
            "compose.prod.yml compose.production.yml compose.yml",
        ),
        ({"a/compose.yml": STACK, "a/prod-db.compose.yml": STACK}, ["a/compose.yml", "a/prod-db.compose.yml"], ""),
        ({"compose.yml": "include: [compose.prod.yml]", "compose.prod.yml": STACK}, ["compose.yml"], ""),
        ({"compose.yml": STACK, "docker-compose-dev.yml": STACK, "local.yml": STACK}, ["compose.yml"], ""),
        ({"a/web.yml": STACK, "a/web.override.sample.yml": OVERLAY, "a/example-tls.yml": OVERLAY}, ["a/web.yml"], ""),
        ({"web.yml": STACK, "dev-tools.yml": STACK.replace("app:", "db:")}, ["dev-tools.yml", "web.yml"], ""),
        ({"compose.yml": FOR_SWARM, "compose.override.yml": OVERLAY}, ["compose.yml"], "compose.override.yml"),
        (
            {"compose.yml": "include:\n- a/x.yml\n# - ./b/compose.yml\n", "a/x.yml": STACK, "b/compose.yml": STACK},
            ["compose.yml"],
            "b/compose.yml",
        ),
        (
            {"a/.env": "COMPOSE_FILE=x.yml:../y.yml", "a/x.yml": STACK, "y.yml": OVERLAY, "a/compose.yml": STACK},
            ["a/x.yml y.yml"],
            "a/compose.yml",
        ),
        ({".env": "COMPOSE_PATH_SEPARATOR=;\nCOMPOSE_FILE=x.yml;y.yml", "x.yml": STACK, "y.yml": OVERLAY}, ["x.yml y.yml"], ""),
        ({".env": "COMPOSE_FILE=x.yml:/y.yml", "x.yml": STACK, "y.yml": STACK}, [], "x.yml y.yml"),
        ({".env": "COMPOSE_FILE=a/compose.yml", "a/compose.yml": STACK}, [], "a/compose.yml"),
    ],
)
def test_import_follows_compose_file_and_leaves_out_what_it_cannot_know(stackd, tmp_path, files, stacks, doubtful):
    checkout, report = imported(stackd, tmp_path, {".gitignore": ".env", **files})
    assert [" ".join(one["files"]) for one in report["stacks"]] == stacks
    assert [one["path"] for one in report["doubtful"]] == doubtful.split()
    assert all(one["admitted"] and not one["variables"] and not one["differences"] for one in report["stacks"])
    assert not stacks or stackd("validate", "--git", "-f", str(checkout.path)).code == 0


def test_doubt_ends_when_the_files_are_listed_and_a_wrong_dialect_is_pointed_out(stackd, tmp_path):
    checkout, _ = imported(stackd, tmp_path, {"a.yml": FOR_SWARM, "live.yml": OVERLAY})
    settings = checkout.path / ".stackd.yaml"
    settings.write_text(settings.read_text() + "stacks: {shop: {files: [a.yml, live.yml]}}")
    out = stackd("import", "repo", str(checkout.path)).out
    assert ("shop (a.yml, live.yml): ready" in out, "Left out" in out) == (True, False)
    settings.write_text(settings.read_text().replace("swarm", "compose"))
    assert "are not restarted" in stackd("import", "repo", str(checkout.path)).out


def test_stacks_are_admitted_with_what_the_printed_commands_provide(stackd, tmp_path):
    needy = app("volumes: [/opt/a:/a, /srv/a:/b], secrets: [s]") + "secrets: {s: {external: true}}"
    _, report = imported(stackd, tmp_path, {"a.yml": needy, "b.yml": app("depends_on: [databse]")})
    assert [[error["code"] for error in one["errors"]] for one in report["stacks"]] == [[], ["deploy.depends.missing"]]


def test_paths_are_advised_for_the_cluster_and_host_only_for_the_source(stackd, tmp_path):
    checkout, report = imported(stackd, tmp_path, {"a.yml": app("volumes: [/opt/a:/a]")})
    assert {"stackd cluster update --allow-add /opt/a", "stackd source add NAME --git URL"} <= set(report["commands"])
    assert "`stackd cluster update --allow-add /opt/a`" in stackd("validate", "--git", "-f", str(checkout.path)).out

    (checkout.path / "a.yml").write_text(app('volumes: [/opt/a:/a, "/:/rootfs:ro"]'))
    imported_text = stackd("import", "repo", str(checkout.path)).out
    for said in (imported_text, stackd("validate", "--git", "-f", str(checkout.path)).out):
        assert "--allow host" in said
        assert "gives everybody who can push root access" in said
        assert "--allow-add" not in said


def test_stack_is_refused_if_the_printed_commands_would_not_allow_enough(stackd, tmp_path, monkeypatch):
    monkeypatch.setattr("stackd.gitops.onboarding.stack_needs.allowlist_entries", lambda _denied: ())
    _, report = imported(stackd, tmp_path, {"a.yml": app("volumes: [/opt/a:/a]")})
    assert [error["code"] for error in report["stacks"][0]["errors"]] == ["policy.path"]


def test_network_of_a_stack_that_does_not_load_yet_is_not_created_by_hand(stackd, tmp_path):
    user = STACK + "networks: {default: {name: db_default, external: true}}"
    _, report = imported(stackd, tmp_path, {"db/compose.yml": "include: [missing.yml]", "web/compose.yml": user})
    assert "network create" not in str(report["commands"])


def test_invented_names_leave_room_for_the_services(stackd, tmp_path):
    text = STACK.replace("app:", "s" * 30 + ":")
    _, report = imported(stackd, tmp_path, {f"{'x' * 40}{site}/proxy/compose.yml": text for site in "ab"})
    assert len({one["name"] for one in report["stacks"] if one["admitted"]}) == 2


def test_given_files_are_the_only_stack(stackd, tmp_path):
    files = {"compose.yml": STACK, "deploy/base.yml": STACK, "deploy/live.yml": OVERLAY, "tools/compose.yml": STACK}
    path = Layout(files, ()).create(tmp_path / "repo").path
    missing = stackd("import", "repo", str(path), "-f", "deploy/absent.yml")
    assert (missing.code != 0, "has no such Compose file" in missing.err) == (True, True)
    done = stackd("import", "repo", str(path), "-f", str(path / "deploy/base.yml"), "-f", "deploy/live.yml", "-o", "json")
    report = json.loads(done.out)
    assert [stack["files"] for stack in report["stacks"]] == [["deploy/base.yml", "deploy/live.yml"]]
    assert {file["path"] for file in report["skipped"]} == {"compose.yml", "tools/compose.yml"}
    assert stackd("validate", "--git", "-f", str(path)).code == 0


def test_steps_cover_every_image_that_must_be_built(stackd, tmp_path):
    text = """\
x-app: &app {build: ., restart: always}
services:
  web: {<<: *app}
  mail_worker: {<<: *app}
  api: {<<: *app, image: backend}
  cron: {<<: *app, image: backend}
  docs: {<<: *app, image: "registry.example.org/docs:1"}
  db: {image: postgres, restart: always}
"""
    checkout, report = imported(stackd, tmp_path, {"shop/compose.yaml": text})
    build, *others = (command for command in report["commands"] if command.startswith(("docker", "stackd image")))
    assert build == f"docker compose -f {checkout.path}/shop/compose.yaml -p shop build"
    assert others == [
        "stackd image push backend",
        "docker push registry.example.org/docs:1",
        "docker tag shop-mail_worker shop-mail-worker",
        "stackd image push shop-mail-worker",
        "stackd image push shop-web",
    ]


def test_builds_are_turned_on_except_for_a_pipelines_stack_and_one_that_cannot_be_built(stackd, tmp_path):
    stacks = {
        "shop/compose.yaml": "services: {web: {build: ., restart: always}}",
        "keys/compose.yaml": "services: {web: {build: {context: ., ssh: [default]}, image: keys, restart: always}}",
        "swarm/stack.yaml": "services: {web: {build: ., image: 'registry.test/web:1', deploy: {replicas: 2}}}",
        "plain/compose.yaml": "services: {web: {image: nginx, restart: always}}",
    }
    dockerfiles = {f"{name}/Dockerfile": "FROM scratch" for name in ("shop", "keys", "swarm")}
    checkout, report = imported(stackd, tmp_path, stacks | dockerfiles)
    assert report["settings"]["build"] is True
    exceptions = {name: rules["build"] for name, rules in report["settings"]["stacks"].items() if "build" in rules}
    assert exceptions == {"keys": False, "swarm": False}
    assert [command for command in report["commands"] if command.startswith("stackd image")] == ["stackd image push keys"]
    assert report["commands"][-2:] == ["stackd source add NAME --git URL --builder NODE", "stackd sync NAME --wait"]
    assert "builds are off: cannot build keys_web: build.ssh" in stackd("import", "repo", str(checkout.path)).out
    checked = stackd("validate", "--git", "-f", str(checkout.path))
    assert checked.code == 0
    assert "shop/compose.yaml" not in checked.out + checked.err
    (checkout.path / ".stackd.yaml").write_text("build: true")
    refused = stackd("validate", "--git", "-f", str(checkout.path))
    assert refused.code == 1
    assert "build.ssh is not supported" in refused.out + refused.err


def test_a_build_argument_from_an_ignored_env_file_is_a_variable_to_commit(stackd, tmp_path):
    files = {".gitignore": ".env", ".env": "VERSION=1", "Dockerfile": "FROM scratch"}
    _, report = imported(stackd, tmp_path, files | {"compose.yaml": "services: {web: {build: {context: ., args: [VERSION]}}}"})
    assert report["stacks"][0]["variables"] == ["VERSION"]


@pytest.mark.parametrize(
    ("name", "is_mounted"),
    [("settings/production", False), (".envs/.django", False), ("env.yml", False), ("settings/live", True), (".env", True)],
)
def test_env_file_of_any_name_supplies_its_values_after_the_printed_steps(stackd, tmp_path, name, is_mounted):
    stack = app(f"env_file: {name}")
    if is_mounted:
        stack = app(f"env_file: {name}, secrets: [env]") + f"\nsecrets: {{env: {{file: {name}}}}}"
    files = {
        ".gitignore": name,
        ".sops.yaml": f"creation_rules: [{{age: {RECIPIENT}}}]",
        name: 'GREETING="hunter2\nagain"\n',
        "compose.yaml": stack,
    }
    checkout, report = imported(stackd, tmp_path, files)
    for words in map(shlex.split, report["commands"]):
        if "encrypt" in words:
            assert stackd(*words[1:]).code == 0
        elif "--force" in words:
            checkout.git(*words[3:])
    assert stackd("validate", "--git", "-f", str(checkout.path)).out.endswith("1 file, no errors\n")
    staged = checkout.git("diff", "--cached")
    assert "+GREETING=ENC[" in staged
    assert "hunter2" not in staged
    assert ("hunter2" in (checkout.path / name).read_text()) != is_mounted


def test_import_repo_asks_once_for_the_variables_that_stacks_share(stackd, tmp_path):
    uses = "services: {app: {image: 'app:${TAG}', volumes: ['${DATA}:/data'], environment: ['KEY=${API_TOKEN}']}}"
    files = {".gitignore": ".env\n", "own/.env": "TAG=1\nDATA=/srv/own\nAPI_TOKEN=x\n"}
    checkout = Layout(files | {f"{name}/compose.yaml": uses for name in ("a", "b", "c", "own")}, ()).create(tmp_path / "repo")
    said = stackd("import", "repo", str(checkout.path)).out
    assert "variables:\n  - common.env\n  - secrets.env.enc\n" in (checkout.path / ".stackd.yaml").read_text()
    assert "In common.env:\n#   DATA, TAG\n# In secrets.env.enc:\n#   API_TOKEN\n" in said
    assert ("own/.env.enc" in said, "a/.env" in said, "a/compose.yaml" in said) == (True, False, False)

    (checkout.path / "common.env").write_text("TAG=1\nDATA=/srv/data\n")
    said = stackd("import", "repo", str(checkout.path)).out
    assert ("In common.env" in said, "In secrets.env.enc" in said) == (False, True)
    (checkout.path / "secrets.env.enc").write_bytes(encrypted("API_TOKEN=secret\n"))
    assert "a (a/compose.yaml): ready" in stackd("import", "repo", str(checkout.path)).out
