"""Stories about the problems of sources."""

from tests.explore.hints.server import BUILT_PROGRAM
from tests.explore.hints.stories.story import (
    NEWER,
    WEB,
    fail_release,
    story,
)


@story("unbound-node", needs_git=True)
async def bind_the_server_to_its_entry(server, kind):
    await server.declare(f"nodes: {{{server.host.hostname}: {{labels: {{disk: ssd}}}}}}")
    await server.follow(await server.meet(kind), "--bind")


@story("drift", needs_git=True)
async def return_to_the_cluster_file(server, kind):
    await bind_the_server_to_its_entry(server, "unbound-node")
    await server.update_node(0, labels=(("disk", "hdd"),))
    await server.follow(await server.meet(kind), "sync")


@story("held", needs_git=True)
async def retry_a_reverted_commit(server, kind):
    await server.follow(await fail_release(server, kind, {}), "--retry")
    assert server.images("shop_web") == ["web:2"]


@story("stack-held", needs_git=True)
async def undo_a_rollback(server, kind):
    await server.deploy(web=WEB)
    await server.deploy(web=NEWER)
    await server.type("rollback shop --yes")
    await server.deploy(web=NEWER)
    await server.follow(await server.meet(kind), "--retry")
    assert server.images("shop_web") == ["web:2"]


@story("suspended", needs_git=True)
async def resume_a_source(server, kind):
    await server.deploy(web=WEB)
    await server.type("source suspend main")
    await server.follow(await server.meet(kind), "resume")


@story("source", needs_git=True)
async def correct_a_typo(server, kind):
    await server.deploy(web=WEB)
    await server.deploy(web={"imgae": "web:2"})
    await server.edit(await server.meet(kind), "fix the error in shop/stack.yaml", web=NEWER)


@story("approval", needs_git=True)
async def approve_a_commit(server, kind):
    await server.deploy({"approval": "manual"}, web=WEB)
    await server.follow(await server.meet(kind), "approve")


@story("window", needs_git=True)
async def deploy_outside_the_window(server, kind):
    await server.deploy({"windows": [{"from": "11:00", "to": "12:00"}]}, web=WEB)
    await server.follow(await server.meet(kind), "approve")


@story("promotion", needs_git=True)
async def promote_early(server, kind):
    await server.deploy(web=WEB)
    await server.type(f"source add live --detach --git {server.repository} --suffix -live --after main --after-time 1h")
    await server.follow(await server.meet(kind), "approve")


@story("image", needs_git=True)
async def deploy_an_image_that_only_the_server_has(server, kind):
    await server.deploy(web=WEB)
    server.unpublished.add("web:2")
    await server.deploy(web=NEWER)
    await server.follow(await server.meet(kind), "approve")
    assert server.images("shop_web") == ["web:2"]


@story("held-back", needs_git=True)
async def approve_a_removal(server, kind):
    await server.deploy(web=WEB)
    server.push({"README.md": "Closed."})
    await server.follow(await server.meet(kind), "--approve-prune")


@story("held-back", needs_git=True)
async def approve_a_removal_that_waits_for_a_new_stack(server, kind):
    files = {".stackd.yaml": "on_error: skip-stack", "blog/stack.yaml": "services: {web: {image: 'web:1'}}"}
    await server.deploy({"on_error": "skip-stack"}, web=WEB)
    server.push(files | {"store/stack.yaml": "services: {web: {image: 'web:1', networks: [missing]}}"})
    problem = await server.meet(kind)
    assert ("the new stack store is skipped" in problem.why, server.images("shop_web")) == (True, ["web:1"])
    assert (await server.start("sync", "main", "--approve-prune")).exit_code == 1  # the new stack is still skipped
    await server.wait_out(problem, "stackd sync main --approve-prune")


@story("build", needs_git=True)
async def choose_a_builder(server, kind):
    await server.deploy({"build": True}, web={"build": "."})
    await server.follow(await server.meet(kind), "--builder")
    assert server.images("shop_web")


@story("build-failed", needs_git=True)
async def retry_a_build(server, kind):
    server.obstruct(BUILT_PROGRAM)
    await server.deploy({"build": True}, web={"build": "."})
    await server.type(f"source update main --builder {server.host.hostname}")
    problem = await server.meet(kind)
    server.obstructed.clear()
    await server.follow(problem, "--retry")
    assert server.images("shop_web")


@story("news", needs_git=True)
async def repair_a_chat_target(server, kind):
    await server.create_secret("chat", "https://chat.test/hook")
    server.is_chat_down = True
    await server.deploy({"notify": ["chat"]}, web={"image": "web:missing"})
    problem = await server.meet(kind)
    server.is_chat_down = False
    await server.follow(problem, "notify")


@story("undone-rollback", needs_git=True)
async def roll_back_returned_code_again(server, kind):
    await server.deploy(web=WEB)
    await server.type(f"source update main --builder {server.host.hostname}")
    await server.deploy({"build": True}, web={"build": "."})
    await server.type("rollback shop --yes")
    await server.deploy({"build": True}, web={"build": ".", "user": "www"})
    await server.follow(await server.meet(kind), "rollback", "--yes")
    assert server.images("shop_web") == ["web:1"]
