"""Tests the choice of production's Dockerfile, stage and command, and what follows from it."""

import json

import pytest

from stackd.base.errors import StackdError
from stackd.launch.mounts import read_only_code
from stackd.launch.routine import routine_subject
from stackd.launch.site_signs import kept_development_servers
from tests.support.builders.launch import DOCKERFILE, MOUNTED, WEB, Launch, mounts

SERVER = DOCKERFILE + 'CMD ["serve"]\n'
LAPTOP = {"dev.Dockerfile": "FROM python:3 AS tools\nWORKDIR /src\n", "Dockerfile": SERVER}
DEVELOPED = WEB | {
    "build": {"context": ".", "dockerfile": "dev.Dockerfile", "target": "tools"},
    "command": "./develop",
    "volumes": [".:/src"],
    "environment": {"APP_ENV": "development"},
}
ANSWERS = {"web.dockerfile": "Dockerfile", "web.command": "image", "web.keep:/src": "media"}


def test_production_dockerfile_is_asked_for_in_place_of_a_repair_of_the_other():
    launch = Launch({"web": DEVELOPED}, LAPTOP, untracked=["media"])
    assert {key: launch.findings[key].proposal for key in launch.blocking} == ANSWERS | {"web.keep:/src": "/app/media"}
    web = Launch({"web": DEVELOPED}, LAPTOP, ANSWERS).deploy()["web"]
    assert mounts(web) == {"/app/media": "shop_kept-media"}
    assert (web.task.container.command, web.task.container.env) == (None, ("APP_ENV=production",))


def test_volume_below_the_former_place_of_the_code_is_not_left_unused():
    web = DEVELOPED | {"volumes": [".:/src", "files:/src/media"]}
    assert Launch({"web": web}, LAPTOP, ANSWERS).blocking == ["web.moved:/src/media"]
    web["volumes"].append("files:/app/media")
    assert mounts(Launch({"web": web}, LAPTOP, ANSWERS).deploy()["web"])["/app/media"] == "shop_files"


def test_deployed_stack_keeps_its_program():
    assert (
        Launch({"web": DEVELOPED}, LAPTOP, {"web.code:/src": "ignore"}, is_deployed=True).deploy()["web"].task.container.command
    )


@pytest.mark.parametrize(
    ("own", "other", "is_asked"),
    [
        ("Dockerfile", "Dockerfile.prod", True),
        ("ops/local/web/Dockerfile", "ops/production/web/Dockerfile", True),
        ("ops/local/web/Dockerfile", "ops/production/db/Dockerfile", False),
        ("Dockerfile", "Dockerfile.dev", False),
        ("Dockerfile", "Dockerfile.prod.dockerignore", False),
        ("Dockerfile.prod", "Dockerfile", False),
    ],
)
def test_only_the_same_programs_dockerfile_is_offered(own, other, is_asked):
    launch = Launch({"web": WEB | {"build": {"context": ".", "dockerfile": own}}}, {own: SERVER, other: SERVER})
    assert ("web.dockerfile" in launch.findings) == is_asked


@pytest.mark.parametrize(
    ("keys", "image", "scripts", "proposal"),
    [
        ({"command": "manage.py runserver"}, SERVER, {}, "image"),
        ({"entrypoint": "nodemon app"}, SERVER, {}, "image"),
        ({"command": "./go.sh"}, SERVER, {}, "image"),
        ({"command": "sh -c 'migrate && serve --reload'"}, SERVER, {}, "sh -c 'migrate && serve'"),
        ({"command": "migrate && serve --reload"}, SERVER, {}, "image"),
        ({}, DOCKERFILE + "CMD serve --reload | tee log", {}, "keep"),
        ({"command": "npm start"}, SERVER, {"start": "nodemon app"}, "image"),
        ({}, DOCKERFILE + "CMD npm run dev", {"start": "node app"}, "npm run start"),
        ({}, DOCKERFILE + "CMD npm run dev", {"start": "node dist", "build": "tsc"}, "keep"),
        ({"command": "manage.py runserver"}, DOCKERFILE, {}, "keep"),
    ],
)
def test_development_server_gets_the_command_that_lies_beside_it(keys, image, scripts, proposal):
    more = {"Dockerfile": image, "package.json": json.dumps({"scripts": scripts}), "go.sh": "manage.py runserver"}
    question = Launch({"web": WEB | keys}, more).findings["web.command"]
    assert (question.proposal, question.blocks) == (proposal, proposal != "keep")
    container = Launch({"web": WEB | keys}, more, {"web.command": "serve $A"}).deploy()["web"].task.container
    assert (container.entrypoint, container.command) == (None, ("serve", "$A"))


def test_script_that_chooses_its_server_raises_no_question():
    script = 'if [ "$DEV" ]; then manage.py runserver; else serve; fi'
    assert "web.command" not in Launch({"web": WEB | {"command": "./go.sh"}}, {"go.sh": script}).findings


def test_worker_is_not_offered_the_command_of_the_site():
    launch = Launch({"web": WEB, "mailer": {"build": ".", "command": "nodemon mail"}}, {"Dockerfile": SERVER})
    assert launch.findings["mailer.command"].proposal == "keep"


def test_development_server_is_asked_about_beside_the_instruction_to_copy_the_code():
    launch = Launch({"web": MOUNTED | {"command": "nodemon app"}}, {"Dockerfile": "FROM node"})
    assert "`COPY . /app`" in launch.findings["web.code:/app"].text
    assert "nodemon" in launch.findings["web.command"].text


def test_route_leads_to_the_port_of_the_last_stage():
    image = "FROM node AS dev\nWORKDIR /app\nCOPY . .\nFROM nginx\nCOPY --from=dev /app/dist /html\n"
    service = MOUNTED | {"build": {"context": ".", "target": "dev"}, "command": "vite", "ports": ["5173:5173"]}
    launch = Launch({"web": service}, {"Dockerfile": image}, {"web.command": "image", "web.port": "80"})
    assert launch.findings["web.port"].proposal == "80"
    web = launch.deploy()["web"]
    assert ([route.port for route in web.settings.routes], mounts(web)) == ([80], {})


@pytest.mark.parametrize("answer", [{"web.dockerfile": "app.py"}, {"web.command": "a 'b"}, {"web.command": "a && b"}])
def test_invalid_answer_is_refused(answer):
    with pytest.raises(StackdError, match="invalid answer"):
        Launch({"web": DEVELOPED}, LAPTOP, answer)


def test_script_is_the_one_that_the_dockerfile_copies():
    more = {"local/start": "migrate; runserver", "live/start": "serve"}
    for folder, expected in (("live", {"web.migrate"}), ("local", {"web.command", "web.migrate"})):
        launch = Launch({"web": WEB | {"command": "/start"}}, more | {"Dockerfile": f"{DOCKERFILE}COPY {folder}/start /start"})
        assert launch.findings.keys() & {"web.migrate", "web.command"} == expected
        assert ("seems to migrate" in launch.findings["web.migrate"].text) == (folder == "local")


def test_every_service_behind_an_omitted_proxy_is_offered_a_route():
    proxy = {"image": "nginx", "ports": ["80:80"], "volumes": ["./site.conf:/site.conf:ro"]}
    services = {"front": proxy, "web": {"build": "."}, "media": {"image": "nginx"}, "other": {"image": "tool"}}
    more = {"site.conf": "proxy_pass http://web:8000; proxy_pass http://media:80;"}
    findings = Launch(services, more, {"front.omit": "yes", "site": "web"}).findings
    assert {key for key in findings if key.endswith(".host")} == {"web.host", "media.host"}


def test_image_that_only_gets_a_configuration_rules_out_no_other_site():
    services = {"shop": {"image": "shop:1", "ports": ["8080:8080"]}, "charts": {"build": "charts", "ports": ["3000:3000"]}}
    launch = Launch(services, {"charts/Dockerfile": "FROM charts\nCOPY charts.ini /etc/"})
    assert launch.findings["site"].proposal == "shop"


def test_tool_that_a_dockerfile_only_installs_is_not_proposed_as_the_site():
    mail = {"build": {"context": ".", "dockerfile": "mail.Dockerfile"}, "ports": ["8080:8080"]}
    launch = Launch({"mail": mail, "api": WEB | {"ports": ["3001:3001"]}}, {"mail.Dockerfile": "FROM node\nCMD mail"})
    assert launch.findings["site"].proposal == "api"


def test_kept_development_server_needs_a_typed_answer_and_is_offered_the_procfile():
    more = {"Dockerfile": f"{DOCKERFILE}CMD nodemon app.js", "Procfile": "web: node app.js --port $PORT\r\n"}
    launch = Launch({"web": WEB}, more)
    question = launch.findings["web.command"]
    assert (question.is_risky, question.blocks) == (True, False)
    assert "node app.js" in question.text
    assert [warning.sign for warning in kept_development_servers(launch.application)] == ["development-server"]
    container = Launch({"web": WEB}, more, {"web.command": "procfile"}).deploy()["web"].task.container
    assert (container.command, container.env) == (("sh", "-c", "node app.js --port $PORT"), ("PORT=8000",))


def test_one_answer_covers_the_services_that_share_a_dockerfile_or_a_mount():
    program = {"build": ".", "volumes": [".:/app"]}
    services = {"web": WEB | program, "worker": program, "beat": program}
    more = {"Dockerfile.prod": DOCKERFILE}
    launch = Launch(
        services, more, {"beat.dockerfile": "Dockerfile.prod", "beat.keep:/app": "media", "worker.keep:/app": "none"}
    )
    assert {name: list(mounts(service)) for name, service in launch.deploy().items()} == {
        "beat": ["/app/media"],
        "web": ["/app/media"],
        "worker": [],
    }
    assert launch.findings["web.dockerfile"].edits


def test_read_only_code_is_not_routine_and_names_the_way_out():
    more = {"Dockerfile": "FROM python:3\n", "src/app.py": "pass", "conf/site.conf": "a"}
    web = WEB | {"volumes": ["./src:/code", "./conf:/conf"]}
    launch = Launch({"web": web}, more, {"web.keep:/code": "none", "web.keep:/conf": "none"})
    assert "`COPY src /code`" in launch.findings["web.read-only:/code"].text
    assert [routine_subject(launch.findings[f"web.read-only:{target}"]) for target in ("/code", "/conf")] == ["", "mounts"]
    (hint,) = read_only_code(launch.launched())
    assert hint.startswith("./src:/code is read-only: if web writes there, add `COPY src /code`")


def test_labels_for_a_laptop_do_not_replace_the_question_for_a_host_name():
    def web(host):
        return {
            "build": ".",
            "expose": [8000],
            "labels": {"traefik.enable": "true", "traefik.http.routers.a.rule": f"Host(`{host}`)"},
        }

    assert Launch({"site": web("localhost")}).findings["site.host"].answer is None
    assert "site.host" not in Launch({"site": web("shop.example.org")}).findings
    assert [route.host for route in Launch({"web": web("localhost")}).deploy()["web"].settings.routes] == ["shop.test"]
