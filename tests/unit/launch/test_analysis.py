"""Tests the findings for small look-alikes of real applications, by the stack that the written files deploy."""

import json

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.settings.file import read_settings
from stackd.launch import files
from stackd.launch.image_contents import Copy, read_stages
from stackd.launch.yaml_edits import value_at
from tests.support.builders.launch import DB, DOCKERFILE, FILE, MOUNTED, WEB, Launch, mounts, ports


def test_route_replaces_its_port_and_only_the_chosen_one_stays():
    stack = Launch({"web": WEB | {"ports": ["2222:22", "80:8000"]}, "db": DB}, answers={"web.close:22": "no"}).deploy()
    assert [(route.host, route.port) for route in stack["web"].settings.routes] == [("shop.test", 8000)]
    assert (ports(stack["web"]), ports(stack["db"])) == ([2222], [])
    assert stack["web"].settings.ready_path == "/"


def test_main_service_is_asked_for_first():
    tool = WEB | {"build": "tool"}
    launch = Launch({"mail": tool, "cable": WEB | {"ports": ["28080:28080"]}, "shop": WEB}, {"tool/Dockerfile": "FROM node"})
    assert (launch.blocking, launch.findings["site"].proposal) == (["site"], "shop")


def test_later_volume_and_service_reach_production_but_a_port_stays_closed():
    launch = Launch({"web": MOUNTED}, answers={"web.keep:/app": "none"}, values="KEY=live")
    web = WEB | {"volumes": [".:/app", "new:/app/new"], "ports": ["80:8000", "25:25"]}
    compose = {"services": {"web": web, "mail": {"image": "mail:1", "env_file": ".env"}}, "volumes": {"new": {}}}
    stack = launch.deploy({"compose.yaml": json.dumps(compose), "compose.test.yaml": json.dumps(compose)})
    assert (mounts(stack["web"]), ports(stack["web"])) == ({"/app/new": "shop_new"}, [])
    assert stack["mail"].task.container.env == ("KEY=live",)


@pytest.mark.parametrize(
    ("name", "keys", "expected"),
    [
        ("jobs", {"command": "sh -c 'python manage.py migrate && celery worker'"}, "yes"),
        ("jobs", {"command": "python manage.py migrate --noinput"}, "no"),
        ("seed", {}, "no"),
        ("report", {"restart": "no"}, "no"),
        ("worker", {"restart": "no"}, "yes"),
    ],
)
def test_restart_is_proposed_unless_the_service_is_meant_to_finish(name, keys, expected):
    assert Launch({"web": WEB, name: {"build": "."} | keys}).findings[f"{name}.restart"].answer == expected


def test_writable_mount_is_not_removed_without_an_answer():
    launch = Launch({"web": MOUNTED}, {"uploads/views.py": "pass"}, untracked=["media", "var/shop.sqlite3"])
    assert launch.blocking == ["web.keep:/app"]
    assert launch.findings["web.keep:/app"].proposal == "/app/media,/app/var/shop.sqlite3"


def test_kept_uploads_are_one_volume_for_all_their_users():
    services = {
        "web": {"image": "nginx", "ports": ["80:80"], "volumes": ["./media:/srv/media:ro"], "depends_on": ["app"]},
        "app": {"build": ".", "volumes": [".:/app"]},
        "worker": {"build": ".", "volumes": [".:/app"]},
    }
    stack = Launch(services, answers={"app.keep:/app": "media", "worker.keep:/app": "/app/media"}).deploy()
    assert [list(mounts(service).values()) for service in stack.values()] == [["shop_kept-media"]] * 3
    assert stack["app"].settings.update.order == "start-first"


def test_sqlite_file_that_a_variable_names_moves_to_an_unshared_volume():
    service = MOUNTED | {"environment": {"URL": "sqlite:///shop.db"}}
    web = Launch({"web": service}, answers={"web.keep:/app": "shop.db"}).deploy()["web"]
    assert web.task.container.env == ("URL=sqlite:///sqlite-data/shop.db",)
    assert list(mounts(web)) == ["/app/sqlite-data"]
    assert web.settings.update.order == "stop-first"


def test_sqlite_in_the_settings_is_found_beside_an_unused_database_server():
    fixed = {"settings.py": 'NAME = BASE / "db.sqlite3"\n# ENGINE = "postgresql"\n'}
    assert Launch({"web": MOUNTED, "db": DB}, fixed).findings["web.keep:/app"].proposal == "/app/db.sqlite3"
    assert Launch({"web": MOUNTED}, fixed, {"web.keep:/app": "db.sqlite3"}).blocking == ["web.file:/app/db.sqlite3"]
    assert Launch({"web": WEB}, fixed).blocking == ["web.sqlite:/app/db.sqlite3"]
    assert not Launch({"web": WEB, "db": DB}, {"settings.py": 'NAME = environ.get("NAME", "db.sqlite3")'}).blocking


@pytest.mark.parametrize(
    ("target", "variables", "answer", "expected"),
    [
        ("/app/uploads", {}, None, "start-first"),
        ("/state", {}, None, "stop-first"),
        ("/state", {}, "yes", "start-first"),
        ("/app/uploads", {"URL": "file:./uploads/index.db"}, "yes", "stop-first"),
        ("/var/lib/mysql", {}, "yes", "stop-first"),
    ],
)
def test_only_known_or_confirmed_volumes_are_shared_and_never_a_database(target, variables, answer, expected):
    answers = {f"web.share:{target}": answer} if answer else {}
    stack = Launch({"web": WEB | {"volumes": [f"files:{target}"], "environment": variables}}, answers=answers).deploy()
    assert stack["web"].settings.update.order == expected


def shared(web, worker, answers=None, **fields):
    services = {"worker": {"build": ".", "command": "celery worker", "volumes": [worker]} | fields}
    launch = Launch(services | {"web": WEB | {"volumes": [web] if web else []}}, answers=answers)
    stack = launch.deploy()
    keys = [key for key in launch.findings if ".share" in key]
    return keys, [name for name in sorted(stack) if stack[name].settings.shared_mounts]


@pytest.mark.parametrize(
    ("web", "worker", "answers", "keys", "services"),
    [
        ("files:/uploads", "files:/in", {}, ["web.share:/uploads"], ["web", "worker"]),
        ("files:/uploads", "files:/in", {"web.share:/uploads": "no"}, ["web.share:/uploads"], []),
        ("files:/uploads", "files:/in", {"worker.share:/in": "no"}, ["web.share:/uploads", "worker.share:/in"], ["web"]),
        ("files:/state", "files:/state", {}, ["web.share:/state"], []),
        ("files:/state", "files:/state", {"web.share:/state": "yes"}, ["web.share:/state"], ["web", "worker"]),
        ("files:/state:ro", "files:/state", {}, ["web.share:/state"], ["web"]),
        ("", "files:/exports", {}, ["worker.share:/exports"], ["worker"]),
        ("", "files:/state", {}, [], []),
    ],
)
def test_one_decision_covers_all_services_that_mount_a_volume(web, worker, answers, keys, services):
    assert shared(web, worker, answers) == (keys, services)


def test_database_that_only_the_worker_names_protects_the_volume_for_all():
    assert shared("files:/uploads", "files:/in", environment={"URL": "sqlite:////in/index.db"})[1] == []


def test_program_that_must_not_run_twice_stops_first():
    assert Launch({"web": WEB}, answers={"web.single": "yes"}).deploy()["web"].settings.update.order == "stop-first"


def test_mount_that_is_the_only_source_of_the_code_is_an_obstacle():
    more = {"Dockerfile": "FROM python:3\nCOPY requirements.txt /app/\n", "requirements.txt": "flask"}
    assert Launch({"web": MOUNTED}, more).blocking == ["web.code:/app"]


def test_production_stage_replaces_source_and_dependency_mounts():
    dockerfile = "FROM node AS dev\nWORKDIR /app\nRUN npm ci\nFROM dev AS final\nCOPY . .\n"
    service = WEB | {"build": {"context": ".", "target": "dev"}, "volumes": [".:/app", "/app/node_modules"]}
    assert not mounts(Launch({"web": service}, {"Dockerfile": dockerfile}, {"web.keep:/app": "none"}).deploy()["web"])


def test_volume_that_passes_built_assets_on_is_an_obstacle_unless_each_start_fills_it():
    app = {"build": ".", "volumes": ["files:/app/static"]}
    services = {"web": {"image": "nginx", "ports": ["80:80"], "volumes": ["files:/static:ro"]}, "app": app}
    more = {"Dockerfile": f"{DOCKERFILE}RUN ./manage.py collectstatic\n", "start.sh": "./manage.py collectstatic"}
    assert Launch(services, more).blocking == ["app.stale:/app/static"]
    assert not Launch(services | {"app": app | {"command": "./start.sh"}}, more).blocking


def test_data_volume_that_the_image_seeds_stays():
    more = {"Dockerfile": "FROM a AS b\nFROM c\nWORKDIR /app\nCOPY --from=b /seed /var/lib/shop\n"}
    assert mounts(Launch({"web": WEB | {"volumes": ["files:/var/lib/shop"]}}, more).deploy()["web"])


def test_uploads_among_built_assets_are_proposed():
    more = {"Dockerfile": f"{DOCKERFILE}RUN npm run build", ".gitignore": "/public/uploads/* \r\n"}
    launch = Launch({"web": WEB | {"volumes": ["files:/app/public"]}}, more)
    assert launch.findings["web.keep:/app/public"].proposal == "/app/public/uploads"


def test_tier_that_only_the_proxy_configuration_names_starts_first():
    proxy = {"image": "nginx", "ports": ["80:80"], "volumes": ["./site.conf:/site.conf:ro"]}
    stack = Launch({"web": proxy, "app": {"build": "."}}, {"site.conf": "proxy_pass http://app:8000;"}).deploy()
    assert stack["app"].settings.update.order == "start-first"


def test_deployed_stack_keeps_its_mounts():
    assert mounts(Launch({"web": MOUNTED}, is_deployed=True).deploy()["web"]) == {"/app": "shop_project"}


@pytest.mark.parametrize(("directive", "expected"), [("proxy_pass http://pool", "/"), ("fastcgi_pass pool", "")])
def test_inner_tier_gets_a_path_only_if_it_speaks_http(directive, expected):
    proxy = {"image": "nginx", "ports": ["80:80"], "volumes": ["./site.conf:/etc/nginx/site.conf"], "depends_on": ["app"]}
    more = {"site.conf": f"upstream pool {{ server app:9000; }}\nserver {{ {directive}; }}"}
    assert Launch({"web": proxy, "app": {"build": "."}}, more).deploy()["app"].settings.ready_path == expected


def test_proxy_with_its_own_certificates_needs_a_plain_configuration():
    proxy = {"image": "nginx", "ports": ["80:80", "443:443"], "volumes": ["./nginx/tls.conf:/site.conf"], "depends_on": ["bot"]}
    services = {"web": proxy, "bot": {"image": "certbot/certbot"}}
    more = {"nginx/tls.conf": "server { listen 443 ssl; ssl_certificate /a; }"}
    assert Launch(services, more).blocking == ["web.tls"]
    (web,) = Launch(services, more | {"nginx/http.conf": "server { listen 80; }"}).deploy().values()
    assert (mounts(web), ports(web)) == ({"/site.conf": "./nginx/http.conf"}, [])


def test_caddy_serves_plain_http_if_a_variable_names_its_site():
    services = {"web": {"image": "caddy", "ports": ["80:80", "443:443"], "volumes": ["./Caddyfile:/Caddyfile:ro"]}}
    assert Launch(services, {"Caddyfile": "shop.test {\n}\n"}).blocking == ["web.tls"]
    assert Launch(services, {"Caddyfile": "{$SITE:localhost} {\n}\n"}).deploy()["web"].task.container.env == ("SITE=:80",)


def test_production_values_beat_a_tracked_file_and_never_reach_staging():
    launch = Launch({"web": WEB | {"env_file": ".env"}}, {".env": "KEY=laptop"}, values="KEY=live\nMORE=live")
    assert launch.deploy()["web"].task.container.env == ("KEY=live", "MORE=live")
    assert launch.deploy({".env.staging": "KEY=test"}, "staging")["web"].task.container.env == ("KEY=test",)


def test_example_passwords_are_named_without_their_values():
    launch = Launch({"web": WEB}, {".env.example": "A_KEY=hunter2\nB_KEY=other\n"}, values="A_KEY=hunter2\nB_KEY=oth")
    assert launch.findings["passwords:.env.example"].text.startswith("A_KEY: ")
    assert "hunter2" not in repr(launch.findings)


@pytest.mark.parametrize(
    ("step", "answer", "readable", "written"),
    [
        ("RUN npm run build", None, ["VITE_API"], [".env"]),
        ("ARG VITE_API=\nRUN npm run build", None, ["VITE_API"], [".env", "${VITE_API}"]),
        ("RUN make", None, [], []),
        ("RUN make", "THEME", ["THEME"], [".env"]),
        ("COPY .env .", None, [], [".env"]),
    ],
)
def test_build_gets_an_env_file_with_the_public_variables(step, answer, readable, written):
    answers = {"web.build:.env": answer} if answer else {}
    launch = Launch({"web": WEB}, {"Dockerfile": DOCKERFILE + step}, answers, "VITE_API=https://api.test\nTHEME=dark")
    finding = launch.findings["web.build:.env"]
    assert (finding.readable, [edit.value for edit in finding.edits]) == (readable, written)
    assert launch.deploy()


def test_public_variables_of_another_env_file_need_arguments():
    services = {"web": WEB | {"build": "ui"}}
    more = {"ui/.env.production": "VITE_API=https://api.test", "ui/Dockerfile": f"{DOCKERFILE}RUN npm run build"}
    assert Launch(services, more).blocking == ["web.build:ui/.env"]
    launch = Launch(services, more | {"ui/Dockerfile": f"{DOCKERFILE}ARG VITE_API\nRUN npm run build"})
    assert [edit.value for edit in launch.findings["web.arguments"].edits] == ["https://api.test"]


@pytest.mark.parametrize(
    "answers", [{"web.host": "https://a.test"}, {"web.port": "x"}, {"web.restart": "ja"}, {"web.keep:/app": "../etc"}]
)
def test_invalid_answer_is_refused(answers):
    with pytest.raises(StackdError, match="invalid answer"):
        Launch({"web": MOUNTED}, answers=answers)


def test_docker_ignore_gains_no_file_that_a_dockerfile_names():
    launch = Launch({"web": WEB}, {"Dockerfile.dev": "FROM a\nCOPY compose.yaml /\n", ".dockerignore": ".stackd.yaml\n"})
    assert files.docker_ignore_lines(launch.application, [".env.production.enc"]) == {".dockerignore": [".env.production.enc"]}


@pytest.mark.parametrize(
    "existing",
    [
        "# mine\r\nstacks:\r\n  shop:  # mine\r\n\r\n    approval: manual\r\n# mine\r\nprune_limit: 3",
        "{stacks: {shop: {approval: manual}}, prune_limit: 3}",
    ],
)
def test_existing_settings_keep_their_keys_and_comments(existing):
    text = files.settings_text(existing, FILE, "", is_deployed=True)
    settings = read_settings(text.encode())
    assert (settings.prune_limit, settings.stacks["shop"].needs_approval, settings.top.defaults) == (3, True, None)
    assert settings.stacks["shop"].files == ("compose.yaml", files.OVERLAY)
    assert text.count("# mine") == existing.count("# mine")


def test_new_settings_have_no_key_that_is_the_default():
    text = files.settings_text("", FILE, "production", is_deployed=False)
    assert value_at(text, ()).keys() == {"dialect", "build", "environments", "stacks"}


def test_dockerfile_with_variables_heredocs_and_windows_line_ends():
    text = 'from a as b\nENV HOME /srv\nRUN <<E\nfrom x import y\nE\nWORKDIR $HOME\nCOPY --link \\\n# why\n ["src", "./app"]\n'
    (stage,) = read_stages(text.replace("\n", "\r\n"))
    assert stage.copies == [Copy("src", "/srv/app")]


def test_overlays_of_a_later_environment_apply():
    later = {
        "compose.staging.yaml": "{services: {web: {ports: ['25:25']}}, x-stackd: {public_ports: ['web:25']}}",
        "compose.stackd.staging.yaml": "services: {web: {x-stackd: {route: !override 'staging.test:8000'}}}",
    }
    web = Launch({"web": WEB}).deploy(later, "staging")["web"]
    assert (ports(web), [route.host for route in web.settings.routes]) == ([25], ["staging.test"])


def test_bridge_network_stays_as_it_is():
    assert "networks" not in files.overlay_text(Launch({"web": WEB}).findings.values(), ())


def test_deployed_program_that_may_run_twice_does_so():
    settings = "dialect: compose\nbuild: true\nenvironments: {production: {}}\n"
    launch = Launch({"web": WEB | {"volumes": ["files:/app/uploads"]}}, {".stackd.yaml": settings}, is_deployed=True)
    stack = launch.deploy({".stackd.yaml": files.settings_text(settings, FILE, "production", is_deployed=True)})
    assert stack["web"].settings.update.order == "start-first"


@pytest.mark.parametrize(
    ("keys", "answers", "expected"),
    [
        ({}, {}, ("FORWARDED_ALLOW_IPS=*",)),
        ({"ports": ["8000:8000"]}, {"web.close:8000": "no"}, ()),
        ({"environment": {"FORWARDED_ALLOW_IPS": "10.0.0.1"}}, {}, ("FORWARDED_ALLOW_IPS=10.0.0.1",)),
    ],
)
def test_python_server_trusts_the_route_if_nothing_else_reaches_it(keys, answers, expected):
    launch = Launch({"web": WEB | {"command": "./start"} | keys}, {"start": "exec gunicorn shop"}, answers)
    assert launch.deploy()["web"].task.container.env == expected


def test_inner_tier_without_a_known_protocol_gets_a_note():
    services = {"web": {"image": "nginx", "ports": ["80:80"], "depends_on": ["app"]}, "app": {"build": ".", "command": "./go"}}
    assert "app.unchecked" in Launch(services).findings


def test_url_that_is_made_from_a_new_password_is_not_called_committed():
    text = "DB_PASSWORD=changeme\nURL=postgres://app:${DB_PASSWORD}@db/app\n"
    assert "passwords:.env" not in Launch({"web": WEB}, {".env": text}, values=text.replace("changeme", "live")).findings
    assert Launch({"web": WEB}, {".env": text}, values="DB_PASSWORD=live").findings["passwords:.env"].text.startswith("URL:")


def test_entrypoint_of_the_compose_file_replaces_that_of_the_image():
    web = WEB | {"entrypoint": ["gunicorn", "-w2"], "command": "shop"}
    launch = Launch({"web": web}, {"Dockerfile": DOCKERFILE + 'ENTRYPOINT ["python"]\n'})
    assert launch.application.services["web"].command == "gunicorn -w2 shop"


@pytest.mark.parametrize(
    ("image", "runs"), [("ghcr.io/acme/billing", True), ("neilpang/acme.sh", False), ("certbot/dns-ovh", False)]
)
def test_only_a_certificate_client_is_left_out_for_its_name(image, runs):
    assert ("other" in Launch({"web": WEB, "other": {"image": image}}).deploy()) == runs


@pytest.mark.parametrize(
    ("services", "is_noted"),
    [
        ({"web": {"image": "shop:1"}, "db": DB}, True),
        ({"web": {"image": "shop:1"}, "front": {"build": "front"}}, True),
        ({"web": WEB}, False),
        ({"web": {"build": {"context": ".", "dockerfile": "front/Dockerfile"}}}, False),
        ({"db": DB}, False),
    ],
)
def test_dockerfile_that_nothing_builds_is_named(services, is_noted):
    findings = Launch(services, {"front/Dockerfile": DOCKERFILE}).findings.values()
    assert any(finding.text.startswith("Dockerfile is never built") for finding in findings) == is_noted
