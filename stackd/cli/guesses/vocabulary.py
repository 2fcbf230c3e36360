"""The words of Compose, docker and kubectl, and stackd's command for each verb and kind of object."""

from __future__ import annotations

from collections.abc import Mapping


def _synonyms(groups: Mapping[str, str]) -> dict[str, str]:
    return {word: meaning for meaning, words in groups.items() for word in (meaning, *words.split())}


_KINDS = _synonyms(
    {
        "service": "svc deployment deploy statefulset sts daemonset ds replicaset rs job cronjob cj cron",
        "task": "pod po container",
        "stack": "namespace ns project app application",
        "node": "no host",
        "volume": "pv pvc vol",
        "network": "net",
        "config": "configmap cm",
        "route": "ingress ingresses ing endpoint url domain cert certificate",
        "source": "repo repository git remote",
        "context": "ctx",
        "registry": "registries",
        "cluster": "swarm",
        "event": "ev",
        "revision": "releases",
        **dict.fromkeys(("secret", "image", "user", "backup", "token"), ""),
    }
)
KINDS = {f"{word}s": kind for word, kind in _KINDS.items()} | _KINDS

VERBS = _synonyms(
    {
        "ls": "list get",
        "inspect": "describe show view info",
        "rm": "remove delete del destroy uninstall undeploy revoke",
        "create": "add",
        "apply": "deploy install replace",
        "logs": "log",
        "stats": "top metrics",
        "stop": "kill halt",
        "restart": "reload redeploy recreate",
        "rollback": "undo revert",
        "resume": "unpause",
        "shell": "sh bash ssh debug console",
        "validate": "lint check verify",
        "status": "health",
        "sync": "reconcile refresh",
        "ui": "dashboard proxy",
        "port-forward": "forward tunnel portforward",
        "use": "switch use-context set-context",
        "update": "upgrade patch",
        "attach": "tail",
        "run": "trigger",
    }
)

VARIABLE_NOUNS = frozenset({"env", "envs", "var", "vars", "variable", "variables", "config"})
VARIABLE_VERBS = frozenset({"set", "unset", "edit", "add", "rm", "remove", "push"})
"""The words with which hosting platforms change a variable, as in `env set` and `config:set`."""

COMMANDS = {
    "ls": "stack ls",
    "ls all": "status {names}",
    "ls *": "service inspect {name}",
    "ls task": "ps {names}",
    "ls task *": "ps {names}",
    "ls event": "events",
    "ls event *": "events {name}",
    "ls revision": "history {names}",
    "ls revision *": "history {name}",
    "ls route *": "route ls {name}",
    "ls image *": "stack services {name}",
    "ls backup": "volume ls | volume snapshots VOLUME",
    "ls backup *": "volume snapshots {name}",
    "ls cluster": "context ls",
    "ls token": "cluster join-token worker",
    "create token": "cluster join-token worker | user add {name} --role deployer --token",
    "services": "service ls",
    "services *": "stack services {name}",
    "inspect": "service inspect {name}",
    "inspect task": "why {name}",
    "inspect stack": "status {name}",
    "inspect route": "route ls",
    "inspect context": "whoami",
    "inspect user": "user ls",
    "inspect cluster": "cluster info",
    "status cluster": "cluster info",
    "status node": "node ls",
    "status source": "source ls",
    "cluster-info": "cluster info",
    "current context": "whoami",
    "current-context config": "whoami",
    "get-contexts config": "context ls",
    "use config": "context use {name}",
    "use": "context use {name}",
    "inspect config": "context ls | config -f {file}",
    "inspect config *": "config inspect {name}",
    "create context": "context add {name} FILE",
    "can-i": "whoami",
    "set context": "context use {name}",
    "validate": "validate -f {file}",
    "validate config": "validate -f {file}",
    "config": "config -f {file}",
    "ls service *": "service inspect {name} | stack services {name}",
    "nodes cluster": "node ls",
    "token cluster": "cluster join-token worker",
    "join node": "cluster join {name}",
    "run backup": "volume backup {name}",
    "up": "apply -f {file}",
    "apply": "apply -f {file}",
    "build": "apply --build --help",
    "diff": "plan -f {file}",
    "diff *": "diff {names}",
    "plan source": "plan --source {name}",
    "drift": "status {names}",
    "convert": "config -f {file}",
    "render": "config -f {file}",
    "edit": "service update {name} --help | apply -f {file}",
    "down": "stack rm {name} | stop {name}",
    "rm": "service rm {names!} | stack rm {names!}",
    "rm task": "restart {service}",
    "pause": "stop {names!} | service pause {name}",
    "resume": "start {names!} | service resume {name}",
    "pause source": "source suspend {name}",
    "suspend": "source suspend {name}",
    "scale": "service scale {scaling}",
    "scale service": "service scale {scaling}",
    "update": "service update {name}",
    "set image": "service update {name} --image {value}",
    "set env": "service update {name} {--env-add} | secret edit {variables}",
    "edit variable": "secret edit {variables}",
    "env": "exec {name} env | secret edit {variables}",
    "expose": "service update {name} --publish-add {port}:{port}",
    "rollback": "service rollback {name} | history {name}",
    "rollback stack": "rollback {names}",
    "rollout status": "wait {names}",
    "rollout pause": "service pause {name}",
    "rollout resume": "service resume {name}",
    "promote": "approve {names} | node promote {name}",
    "attach": "logs --follow {name}",
    "shell": "exec -it {name} sh",
    "watch": "events --follow {names}",
    "audit": "events --audit",
    "port": "route ls {name}",
    "ports": "route ls {names}",
    "open": "route ls {names} | ui",
    "stats node": "stats | node ls -o wide",
    "drain": "node update {name} --availability drain",
    "cordon": "node update {name} --availability pause",
    "uncordon": "node update {name} --availability active",
    "activate": "node update {name} --availability active",
    "label": "service update {name} {--label-add}",
    "label node": "node update {name} {--label-add}",
    "create node": "cluster join-token worker",
    "join-token cluster": "cluster join-token worker",
    "join-token node": "cluster join-token worker",
    "join-token": "cluster join-token worker",
    "join-token *": "cluster join-token {name}",
    "init": "cluster init | new {name}",
    "create stack": "new {name}",
    "create service": "service create --name {name} {image}",
    "create source": "source add {label} --git {url}",
    "create secret": "secret create {name} {content}",
    "set secret": "secret create {name} {content} | secret update {name} {content} | secret edit {variables}",
    "create config": "config create {name} {content}",
    "create backup": "volume backup {name}",
    "restore backup": "volume restore {name}",
    "pull": "image pull {name}",
    "pull *": "image pull {name} | service update {name} --image IMAGE",
    "push": "image push {name}",
    "rmi": "image rm {names!}",
    "prune": "image prune",
    "prune task": "ps --all",
    "prune volume": "volume ls | volume rm {name}",
    "df": "volume ls | image ls",
    "login": "registry login {name} | context add NAME FILE",
    "logout": "registry logout {name}",
}
"""Templates by "VERB [KIND] [*]", where * requires a name, and | separates alternatives. Other combinations are tried as
`stackd KIND VERB` and `stackd VERB`.
"""

OPTIONS = _synonyms(
    {
        "--follow": "--watch -w",
        "--yes": "-y --force -f --auto-approve",
        "--file": "-k -c --filename",
        "--tail": "--lines",
        "--limit": "--tail",
        "--since": "--since-time",
        "--env-add": "--env -e",
        "--ref": "--branch --revision",
        "--output": "--format",
        "--all": "--previous",
        "--interactive": "--stdin",
    }
)
"""The option to try if a command lacks the one that was typed."""

ESSENTIAL_OPTIONS = frozenset(
    """
    --autolock -c --container --context --current-replicas --data-dir --dry-run --filter --force-new-cluster --host --index
    --no-recreate --no-start --project-directory --rollback -s --signal
    """.split()  # noqa: SIM905
)
"""Without one of these, a command would do something else, or do it to something else. So it isn't suggested."""

VALUE_OPTIONS = frozenset(
    """
    -c -e -f -k -l -n -o -p -s -u --address --branch --container --context --data-dir --env --env-file --field-selector --file
    --filename --filter --for --format --from --from-file --from-literal --git --grace-period --host --image --index --limit
    --lines --name --namespace --output --password --path --port --profile --project-name --pull --ref --replicas --repo
    --revision --role --scale --selector --service --signal --since --since-time --sort-by --stack --status --tail --time
    --timeout --to --to-revision --token --type --url --user --username --compose-file
    -H --cpus --memory --project-directory --restart --rmi --volume
    """.split()  # noqa: SIM905
)
