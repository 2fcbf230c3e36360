"""A launch is planned before the cluster has a key for its variables."""

from stackd.engine.state.store import Store
from stackd.gitops.reader import StackReader
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor
from stackd.manager.sources.plans.empty_cluster import without_secrets
from stackd.security.keys import RootKey
from tests.support.builders.planned_source import text_tree
from tests.support.builders.spec import service_file
from tests.support.builders.variables import encrypted


def test_stack_with_an_interpolated_password_is_planned_without_a_key():
    files = {".env.enc": encrypted("PASSWORD=live").decode(), "shop.yaml": service_file("environment: ['A=${PASSWORD:?}']")}
    (stack,) = StackReader({}).read(text_tree(files), "ops").stacks
    assert stack.spec.variable_files
    planned = without_secrets(stack.spec)
    assert SopsDecryptor(lambda: Store().view, RootKey.generate()).decrypt([planned], KeyUser()) == (planned,)
