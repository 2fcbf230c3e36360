"""The secrets that the cluster's own settings use are not shared with every source."""

import pytest

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import UpdateCluster
from stackd.engine.state.values import NotificationSettings
from stackd.manager.notify.sender import forge_token
from tests.support.builders.managed_cluster import play_managed, sealed
from tests.support.builders.planned_source import PlannedSource, app

FILE = "secrets: {key: {file: ./key.enc}}\nsettings:\n  allow: []\n  "


def mounting(image="app:1"):
    return app(image, "secrets: [key]") + "secrets: {key: {external: true}}"


@pytest.mark.parametrize("setting", ["notify: [key]", "acme: {email: a@b.test, dns: cloudflare, dns_secret: key}"])
def test_only_a_new_use_needs_the_host_right(setting):
    async def story(cluster):
        await cluster.declare(FILE, {"key.enc": sealed("x")})
        stacks = await PlannedSource(cluster.manager).add()
        await stacks.push({"old.yaml": mounting()})
        await cluster.declare(FILE + setting)
        await stacks.push({"old.yaml": mounting("app:2")})
        with pytest.raises(StackdError, match='new_web mounts the secret "key"'):
            await stacks.push({"new.yaml": mounting()})
        with pytest.raises(StackdError, match="may not send the secret"):
            forge_token(cluster.view, cluster.manager.key, cluster.view.sources.get("main"), NotificationSettings(token="key"))
        await cluster.run(UpdateCluster, allow=("host",))
        await stacks.sync()
        assert "new" in cluster.view.stacks

    play_managed(story)
