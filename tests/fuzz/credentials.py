"""Fuzz targets for keys, tokens, contexts and the variables of CI jobs."""

from stackd.api.transport.contexts import Context, encode_context, encode_token, parse_context, read_context
from stackd.api.transport.destination import choose_destination
from stackd.base.errors import StackdError
from stackd.base.masking import Mask
from stackd.cli.ci_job import ci_job
from stackd.engine.state.values.user_limits import OidcBinding
from stackd.ingress.dns_hook import HookFailed
from stackd.ingress.dns_provider import parse_options
from stackd.security import age
from stackd.security.id_tokens import InvalidToken, check_issuer, describe_job, verify_token
from tests.fuzz.runner import folder_with, refusing
from tests.fuzz.values import odd_bytes, odd_json, odd_record, odd_syntax
from tests.support.builders.managed_cluster import STAGING_KEY
from tests.support.fakes.oidc_issuer import JOB, OidcIssuer

_ISSUER = OidcIssuer("https://ci.test")
_CONTEXT = Context(name="ci", role="deployer", managers=("a.test:1",), certificate="c" * 99, key="k" * 99, roots="r" * 99)


@refusing(StackdError)
def environment_key(random):
    age.parse_identities(odd_syntax(random, f"# created: 2026-01-01\n{STAGING_KEY}\n"))


@refusing(InvalidToken)
def ci_token(random):
    claims, (key,) = {**JOB, "exp": 2**32, "nbf": 1, "aud": ["c1"]}, _ISSUER.document("/keys", "")["keys"]
    damaged = random.choice(("claims", "key", "token"))
    token = _ISSUER.token("c1", **(odd_json(random, claims) if damaged == "claims" else claims))
    token = odd_syntax(random, token) if damaged == "token" else token
    check_issuer(token, _ISSUER.url)
    binding = OidcBinding(issuer=_ISSUER.url, claims=(("repository_id", "4711"),))
    describe_job(verify_token(token, [odd_json(random, key) if damaged == "key" else key], binding, "c1"))


@refusing()
def ci_variables(random):
    names = random.sample(("CI_COMMIT_SHA", "CI_PIPELINE_URL", "GITHUB_SHA", "GITHUB_RUN_ID", "GITEA_ACTIONS"), 3)
    variables = {name: odd_syntax(random, "https://ann:word1@ci.test/1") for name in names}
    Mask.of_variables(variables.items())(ci_job(variables).subject)


@refusing(StackdError)
def context_file(random):
    with folder_with({"a.json": odd_bytes(random, encode_context(_CONTEXT).encode())}) as folder:
        read_context(folder / "a.json")


@refusing(StackdError)
def user_token(random):
    token = encode_token(odd_record(random, _CONTEXT)).encode()
    parse_context(random.choice((token, odd_bytes(random, token))), "the token")


@refusing(StackdError)
def selected_context(random):
    with folder_with({"stackd/current-context": odd_bytes(random, b"production\n")}) as folder:
        choose_destination({"XDG_CONFIG_HOME": str(folder)})


@refusing(HookFailed)
def dns_credentials(random):
    text = "# note\nexport LEXICON_OVH_AUTH_TOKEN='a1'\n--zone-id = 2\n"
    parse_options("ovh", odd_bytes(random, text.encode(random.choice(("utf-8", "utf-16")))))


TARGETS = (environment_key, ci_token, ci_variables, context_file, user_token, selected_context, dns_credentials)
