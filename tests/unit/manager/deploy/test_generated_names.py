"""The cluster accepts every name that the loader makes up."""

import pytest

from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import RaiseLevel
from stackd.spec.names import file_object_name, network_name
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.spec import load
from tests.support.builders.variables import IDENTITY, encrypted

LONG = "X" * 100
STACK = f"""
services:
  a:
    image: app
    environment: [{LONG}1, {LONG}2]
    env_file: settings_
    networks: [default, {LONG}]
    configs: [{LONG}]
    volumes: ["{LONG}:/data"]
networks: {{{LONG}: }}
volumes: {{{LONG}: }}
configs: {{{LONG}: {{content: text}}}}
"""
FILES = {".env.enc": encrypted(f"{LONG}1=a\n{LONG}2=b"), "settings_": encrypted("A=a")}


@pytest.mark.parametrize("length", [4, 52, 53, 61])
def test_stack_and_its_preview_deploy_side_by_side_however_long_their_names_are(length):
    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(identity=IDENTITY), ANN)
        for last, preview_ns in (("1", 0), ("2", HOUR)):
            stack = load(STACK, name=last.rjust(length, "s"), files=FILES).spec
            await manager.calls.call(APPLY, ApplyRequest(stacks=(stack,), files=("a.yaml",), preview_ns=preview_ns), ANN)
        networks = [network for network in manager.view.networks.values() if network.stack]
        assert (len(manager.view.secrets), len(manager.view.configs), len(networks)) == (6, 2, 4)

    play(story)


def test_longest_names_that_fit_stay_as_they_are():
    assert network_name("s" * 55, "default") == "s" * 55 + "_default"
    assert file_object_name("shop", "k" * 59) == "shop_" + "k" * 59
