"""Tests the question about migrations, by the job that its answer deploys."""

import pytest

from stackd.base.errors import StackdError
from stackd.launch.analysis import analyze
from tests.support.builders.launch import DB, DOCKERFILE, MOUNTED, WEB, Launch, mounts

ANSWER = {"web.migrate": "./manage.py upgrade"}
AWAITS = {"depends_on": {"prepare": {"condition": "service_completed_successfully"}}}


def awaited_by(service):
    return {dependency.service: dependency.condition for dependency in service.settings.depends_on}


def test_job_has_the_build_variables_and_volumes_of_production_and_leaves_the_database_alone():
    services = {"web": MOUNTED | {"environment": {"HOST": "db"}}, "worker": {"build": "."}, "db": DB}
    answers = {"web.keep:/app": "media"}
    before = Launch(services, answers=answers, values="HOST=localhost\nKEY=live").deploy()
    stack = Launch(services, answers=answers | ANSWER, values="HOST=localhost\nKEY=live").deploy()
    job = stack["migrate"].task.container
    assert (job.command, job.env, job.image) == (
        ("./manage.py", "upgrade"),
        ("HOST=db", "KEY=live"),
        stack["web"].task.container.image,
    )
    assert mounts(stack["migrate"]) == {"/app/media": "shop_kept-media"}
    assert [list(awaited_by(stack[name])) for name in ("web", "worker", "migrate")] == [["migrate"], ["migrate"], ["db"]]
    assert stack["db"] == before["db"]


def test_without_an_answer_there_is_a_note_and_no_job():
    launch = Launch({"web": WEB}, {"Procfile": "release: upgrade"})
    assert "later releases run no migration" in launch.findings["web.unmigrated"].text
    assert list(launch.deploy()) == ["web"]


def test_release_line_of_a_procfile_is_offered():
    launch = Launch({"web": WEB}, {"Procfile": "web: serve\nrelease: one && two $X\n"}, {"web.migrate": "procfile"})
    assert launch.deploy()["migrate"].task.container.command == ("sh", "-c", "one && two $X")


@pytest.mark.parametrize("answer", ["procfile", "yes", "a && b"])
def test_answer_that_is_no_command_is_refused(answer):
    with pytest.raises(StackdError, match="invalid answer"):
        Launch({"web": WEB}, answers={"web.migrate": answer})


@pytest.mark.parametrize(("script", "entrypoint"), [('exec "$@"', None), ("exec serve", ("./manage.py", "upgrade"))])
def test_job_replaces_an_entrypoint_that_would_ignore_its_command(script, entrypoint):
    more = {"Dockerfile": f'{DOCKERFILE}ENTRYPOINT ["./start"]', "start": script}
    assert Launch({"web": WEB}, more, ANSWER).deploy()["migrate"].task.container.entrypoint == entrypoint


@pytest.mark.parametrize(
    ("services", "more", "expected"),
    [
        ({"web": {"image": "shop:1", "ports": ["80:80"]}, "mail": {"image": "mailpit"}}, {}, ["web.migrate"]),
        ({"web": WEB, "admin": {"image": "adminer", "depends_on": ["db"]}, "db": DB}, {}, ["web.migrate"]),
        ({"web": {"image": "nginx", "ports": ["80:80"]}, "db": DB}, {}, []),
        ({"web": WEB, "migrate": {"build": ".", "command": "./upgrade"}}, {}, []),
        ({"web": WEB | AWAITS, "prepare": {"build": ".", "command": "./start"}}, {"start": "alembic upgrade head"}, []),
        (
            {"web": WEB | AWAITS, "prepare": {"build": ".", "command": "collect"}},
            {"Dockerfile": f'{DOCKERFILE}ENTRYPOINT ["./start"]', "start": '[ "$1" = serve ] && migrate'},
            ["web.migrate"],
        ),
        ({"web": WEB, "migration-api": {"image": "api", "ports": ["81:80"]}}, {}, ["web.migrate"]),
        ({"web": WEB, "schema": {"image": "flyway/flyway"}}, {}, []),
        ({"web": WEB | {"command": "./start"}}, {"start": "./manage.py migrate\nserve"}, ["web.migrate"]),
        ({"web": WEB | {"command": "./start"}}, {"start": "# ./manage.py migrate\nserve"}, ["web.migrate"]),
        (
            {"web": WEB, "api": {"build": "api", "depends_on": ["db"]}, "db": DB},
            {"api/Dockerfile": DOCKERFILE},
            ["api.migrate"],
        ),
    ],
)
def test_question_is_asked_unless_a_job_migrates(services, more, expected):
    assert [key for key in Launch(services, more).findings if key.endswith(".migrate")] == expected


@pytest.mark.parametrize("answer", ["none", "upgrade"])
def test_answered_question_does_not_return(answer):
    launched = Launch({"web": WEB}, answers={"web.migrate": answer}).launched()
    assert not [finding.key for finding in analyze(launched, {}) if "migrate" in finding.key]


def test_job_takes_no_name_of_an_inactive_service():
    assert "web-migrate" in Launch({"web": WEB, "migrate": {"build": ".", "profiles": ["tools"]}}, answers=ANSWER).deploy()


def test_database_on_an_anonymous_volume_is_out_of_the_jobs_reach():
    web = WEB | {"environment": {"URL": "sqlite:////data/shop.db"}}
    assert Launch({"web": web | {"volumes": ["/data"]}}, answers=ANSWER).blocking == ["web.anonymous:/data"]
    assert not Launch({"web": web | {"volumes": ["files:/data"]}}, answers=ANSWER).blocking


@pytest.mark.parametrize(("keys", "condition"), [({}, "on-failure"), ({"healthcheck": {"test": "pg_isready"}}, "none")])
def test_job_is_retried_only_if_nothing_tells_when_the_database_listens(keys, condition):
    job = Launch({"web": WEB, "db": DB | keys}, answers=ANSWER).deploy()["migrate"]
    assert (job.settings.mode, job.task.restart.condition) == ("replicated-job", condition)


@pytest.mark.parametrize(("command", "named"), [("./start", "start"), ("sh -c 'migrate && serve'", "the command of web")])
def test_script_that_seems_to_migrate_is_named_and_takes_no_decision(command, named):
    services = {"web": WEB | {"command": command}}
    more = {"start": '[ "$PREPARE" ] && ./manage.py migrate\nserve'}
    unanswered = Launch(services, more)
    assert f"or none if {named}, which seems to migrate" in unanswered.findings["web.migrate"].text
    assert unanswered.findings["web.unmigrated"].text.startswith(f"{named} seems to migrate")
    assert list(unanswered.deploy()) == ["web"]
    assert "migrate" in Launch(services, more, ANSWER).deploy()


def test_ready_made_image_gets_a_job_of_that_image_also_if_another_is_likelier():
    services = {"web": {"image": "shop:1", "ports": ["80:80"]}, "api": {"image": "api:1"}}
    stack = Launch(services, answers={"api.migrate": "upgrade"}).deploy()
    assert stack["migrate"].task.container.image == "api:1"
    assert [list(awaited_by(stack[name])) for name in ("web", "api")] == [[], ["migrate"]]
