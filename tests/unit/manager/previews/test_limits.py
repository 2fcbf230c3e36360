"""A pull request's commit gets a limited user's rights, whatever its files say."""

import re
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.control.environment_keys import ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest
from stackd.base.errors import StackdError
from stackd.daemon.roles import sources as source_roles
from stackd.engine.admit.commands.images import builds as build_commands
from stackd.engine.admit.inputs import PutSource, SetLogin
from stackd.engine.state.images.built_images import images_for_room
from stackd.engine.state.sources.previews import preview_source
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.source_previews import PreviewSettings
from stackd.images.logins import RegistryLogin
from stackd.manager.builds.builders import plan_builds
from stackd.manager.builds.secrets import open_secrets
from stackd.manager.images.registry_logins import logins_of, seal_login
from stackd.manager.images.retention import retained_images
from stackd.manager.views.releases.commit_builds import build_hint
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.variables import encrypted
from tests.support.servers.registry import FakeRegistry, write_docker_logins
from tests.unit.manager.deploy.sops_support import key_of
from tests.unit.manager.sources.builds.builds_support import BUILDER, FILES, Project, image

pytestmark = pytest.mark.slow

STACK = "shop/stack.yaml"
BLOG = app(more="volumes: ['data:/data'], secrets: [key], configs: [page], x-stackd: {route: 'blog.example.org:80'}")
BLOG += "volumes: {data: }\nsecrets: {key: {file: key}}\nconfigs: {page: {file: key}}"
ORDINARY = """
services:
  web:
    build: ./src
    container_name: web
    restart: always
    ports: ["80:8000"]
    environment: {PASSWORD: "${PASSWORD}"}
    depends_on: [db]
    networks: [default, back]
    logging: {driver: syslog}
    oom_score_adj: -900
    x-stackd: {route: "${STACKD_PREVIEW_HOST}:8000"}
  worker: {image: shop-web, deploy: {replicas: 2, resources: {limits: {memory: 8G}, reservations: {memory: 4G}}}}
  db:
    image: postgres:17
    pull_policy: always
    mem_limit: 256M
    volumes: ["data:/data", "./src/code:/init.sql:ro"]
    networks: [back]
    x-stackd: {backup: {schedule: "0 3 * * *"}}
volumes: {data: }
networks: {back: {driver: bridge, internal: true}}
"""


async def production(manager):
    return await Project(manager).start({"blog/stack.yaml": BLOG, "blog/key": "k"}, builder="host1", allowed=("host",))


async def pull_request(project, number=7, **settings):
    previews = PreviewSettings(hosts=("pr-{number}.example.org",), key="previews", **settings)
    source = preview_source(replace(project.view.sources["main"], previews=previews), number, "refs/heads/x", f"abcde{number}")
    await project.execute(PutSource(source=source, principal=SYSTEM, with_credentials=True))
    branch = PlannedSource(project.manager, source.name)
    branch.variables = source.preview_of.variables
    branch.commit(FILES | {"blog/stack.yaml": None, ".stackd.yaml": "{build: true, environments: {preview: {}}}"})
    return branch


async def build(project, branch, content):
    (wanted,) = project.wanted(branch.name)
    await project._record(wanted.key, content, BUILDER)
    await branch.push({})


async def new_key(manager, name):
    added = await manager.calls.call(ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest(name=name), ANN)
    return next(item for item in added.items if item.name == name).keys[0].recipient


def password_for(key):
    return encrypted("PASSWORD=secret\n", recipient=key).decode()


def test_an_ordinary_application_runs_with_limits_and_without_what_production_needs():
    async def story(manager):
        project = await production(manager)
        branch = await pull_request(project)
        own = password_for(await new_key(manager, "previews"))
        await branch.push({STACK: ORDINARY, "shop/.env.enc": password_for(await key_of(manager)), "shop/.env.preview.enc": own})
        await build(project, branch, "1")
        services = [project.view.service_named(f"shop-pr-7_{name}") for name in ("web", "worker", "db")]
        web, worker, db = (project.view.specs[service.spec].spec for service in services)
        assert [spec.limits.memory_bytes >> 20 for spec in (web, worker, db)] == [1024, 1024, 256]
        assert (web.ports, web.log, web.container.oom_score_adj, worker.reservations.memory_bytes) == ((), None, 0, 0)
        assert (db.container.pull_policy, services[2].settings.backup) == ("", None)
        assert web.container.image == worker.container.image != project.image()
        assert not project.view.specs[project.view.service_named("shop_web").spec].spec.limits.memory_bytes

        await branch.push({STACK: "name: renamed\n" + app()})
        assert list(branch.images()) == ["renamed-pr-7"]

    play(story)


def routed(keys):
    return app(more=f"x-stackd: {{route: {{port: 80, {keys}}}}}")


REFUSED_STEPS = re.compile("mark.*external|external: true|--build|--adopt|SOURCE|create it")

OVERSTEPS = {
    app(more="volumes: ['/srv:/srv:ro']"): "bind-mounts /srv",
    app(more="privileged: true"): "privileged",
    app(more="network_mode: host"): "host",
    app(more="network_mode: bridge"): "shared bridge",
    app(more="runtime: nvidia"): "runtime",
    app(more="command: id, x-stackd: {executor: process}"): "directly on the host",
    app() + "networks: {default: {external: true, name: blog_default}}": 'may not use the network "blog_default"',
    app() + "networks: {default: {external: true, name: other-pr-7_default}}": "may not use the network",
    app() + "networks: {default: {external: true, name: absent}}": "needs the network",
    app() + "networks: {default: {name: proxy}}": 'cannot create the network "proxy-pr-7"',
    app() + "networks: {default: {ipam: {config: [{subnet: 192.0.2.0/24}]}}}": "addresses of the network",
    app() + "networks: {default: {driver_opts: {com.docker.network.bridge.name: other}}}": "options",
    app(more="volumes: ['data:/d']") + "volumes: {data: {external: true, name: blog_data}}": "blog_data",
    app(more="secrets: [blog_key]") + "secrets: {blog_key: {external: true}}": 'secret "blog_key"',
    app(more="secrets: [key]") + "secrets: {key: {driver: vault}}": "uses the driver",
    app(more="configs: [blog_page]") + "configs: {blog_page: {external: true}}": "may not use the config",
    routed("host: blog.example.org, path: /login"): "blog.example.org",
    routed("host: pr-8.example.org"): "may not use the host name",
    routed("host: '*.example.com', tls: 'off'"): "may not use the host name",
    routed("host: pr-7.example.org, tls: blog_key"): "may not use the secret",
    routed("host: pr-7.example.org, users: blog_key"): "may not use the secret",
    app(more="labels: {traefik.enable: 'true', traefik.http.routers.a.rule: 'Host(`a.example.org`)'}"): "may not use",
    app(more="deploy: {replicas: 33}"): "33 tasks",
    app(more="networks: [a, b, c, d, e, f, g, h, i]") + "networks: {a, b, c, d, e, f, g, h, i}": "9 networks",
    "services:\n" + "".join(f"  s{n}: {{build: {{context: src, args: [N={n}]}}}}\n" for n in range(17)): "17 builds",
    app(image("1")): "another stack's build",
    app("blog-web:0123456789abcdef"): "another stack's build",
    app(more=f"volumes: [{{type: image, source: '{image('1')}', target: /x}}]"): "another stack's build",
    app("a"): "ID of any image",
    app("sha256:" + "a" * 64): "may not use the image",
}


def test_a_commit_that_oversteps_a_limit_deploys_nothing():
    async def story(manager):
        project = await production(manager)
        await project.push({"other-pr-7/stack.yaml": app()})
        branch = await pull_request(project)
        for stack, expected in OVERSTEPS.items():
            with pytest.raises(StackdError, match=expected) as refusal:
                await branch.push({STACK: stack})
            assert not REFUSED_STEPS.search(refusal.value.hint or ""), stack
            assert not branch.images()

    play(story)


def test_services_and_builds_get_only_the_files_of_the_key_for_previews():
    async def story(manager):
        project = await production(manager)
        branch = await pull_request(project)
        built = "services: {web: {build: {context: src, secrets: [s]}}}\nsecrets: {s: {environment: PASSWORD}}"

        async def build_secrets(key):
            await branch.push({STACK: built, "shop/.env.preview.enc": password_for(key)})
            return open_secrets(project.view, manager.key, *project.wanted(branch.name), await branch.snapshot()).values

        assert await build_secrets(await new_key(manager, "previews")) == (("s", b"secret"),)
        await branch.push({STACK: built, "shop/.env.preview.enc": None})
        with pytest.raises(StackdError, match="lacks a secret") as refusal:
            open_secrets(project.view, manager.key, *project.wanted(branch.name), await branch.snapshot())
        assert refusal.value.hint.endswith("`stackd secret encrypt --environment previews`")
        for key in (await key_of(manager), await new_key(manager, "production")):
            with pytest.raises(StackdError, match="only the key previews"):
                await build_secrets(key)
            with pytest.raises(StackdError, match="only the key previews"):
                await branch.push({STACK: app(more="environment: ['P=${PASSWORD}']")})

    play(story)


def test_a_preview_gets_no_variable_of_the_daemon_although_its_parent_does(tmp_path, monkeypatch):
    monkeypatch.setenv("TOKEN", "of the daemon")
    monkeypatch.setattr(source_roles, "GitSource", lambda _location, environment, **_: set(environment))

    async def story(manager):
        branch = await pull_request(await production(manager))
        options = SimpleNamespace(interval_ns=1, data_dir=tmp_path)
        assert "TOKEN" in source_roles.open_repository(manager.view.sources["main"], options, manager.key)
        assert "TOKEN" not in source_roles.open_repository(manager.view.sources[branch.name], options, manager.key)

    play(story)


def test_a_private_image_needs_a_login_that_an_admin_has_named(tmp_path, monkeypatch):
    async def story(manager):
        project = await production(manager)
        login = RegistryLogin(registry=address, user="ann", password="secret")
        await project.execute(SetLogin(registry=address, login=seal_login(login, manager.key, 0), principal=SYSTEM))
        files = {STACK: app(f"{address}/shop/web:1")}
        plain = await pull_request(project)
        with pytest.raises(StackdError, match="without a login") as refusal:
            await plain.push(files)
        assert "stackd source previews main --registry" in refusal.value.hint
        assert {authorization for _, _, authorization in registry.requests} == {""}
        named = await pull_request(project, 8, registries=(address,))
        await named.push(files)
        registry.login = ""
        await plain.push(files)
        for branch, logins in ((plain, ()), (named, (login,))):
            assert branch.images()
            assert logins_of(project.view, manager.key, project.view.sources[branch.name].preview_of) == logins

    registry = FakeRegistry("ann:secret")
    registry.tag("1", registry.blobs.put_image([], {}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with registry.serving() as address:
        write_docker_logins(tmp_path, {address: registry.login})
        play(story)


def test_a_build_has_its_own_cache_and_gives_way_to_production():
    async def story(manager):
        project = await production(manager)
        scopes = set()
        for number in (7, 8):
            branch = await pull_request(project, number)
            await branch.push({})
            scopes.add(open_secrets(project.view, manager.key, *project.wanted(branch.name), await branch.snapshot()).scope)
        assert len(scopes) == 2
        with pytest.raises(StackdError) as refusal:
            await project.build("on a laptop", branch.name)
        assert refusal.value.code == "preview.limit"
        assert "`stackd source update main --auto-builder`" in refusal.value.hint
        unbuilt = replace(project.view.sources[branch.name], builder="", auto_builder=False)
        assert build_hint(unbuilt) == "run `stackd source update main --auto-builder`"
        (running,) = plan_builds(project.view, ()).jobs
        await project.push({"shop/src/code": "2"})
        assert [job.build.source for job in plan_builds(project.view, {running.id}).jobs] == ["main"]

    play(story)


def test_production_builds_merged_code_itself_and_keeps_its_images_longer(monkeypatch):
    async def story(manager):
        project = await production(manager)
        branch = await pull_request(project)
        for code in "234":
            await branch.push({"shop/src/code": code})
            await build(project, branch, code)
            await project.push({"shop/src/code": code})
            await project.run_builder(code)
        spare = images_for_room(project.view, set(retained_images(project.view)))
        assert spare[:3] == [image("2", "shop-pr-7"), image("3", "shop-pr-7"), image("1")]

        monkeypatch.setattr(build_commands, "MAX_PREVIEW_IMAGES", 3)
        await branch.push({"shop/src/code": "5"})
        assert await project.refusal(build(project, branch, "5")) == "preview.limit"

    play(story)
