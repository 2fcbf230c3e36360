"""Small Compose stacks whose programs write down what they observe. Each reports `end` once in every phase."""

from __future__ import annotations

SCRIPT = r"""
say() { echo "$V $*" >> /out/$NAME; }
count() { echo >> $1; wc -l < $1; }
starts() { count /out/.$NAME.$V; }
serve() { mkdir -p /www; echo $NAME > /www/index.html; httpd -h /www; }
fetch() { for i in $(seq 60); do timeout 1 wget -qO- "$1" && return; sleep 0.5; done; echo unreachable; }
knows() { ping -c1 -W1 $1 2>&1 | grep -q "bad address" && echo unknown || echo known; }
has() { [ -e $1 ] && echo yes || echo no; }
writes() { touch $1 2> /dev/null && echo writable || echo read-only; }
idle() { while :; do sleep 600 & wait; done; }
end() { say end; idle; }
trap 'exit 0' TERM
"""

FILES = {
    "conf/app.txt": "setting\n",
    "key.txt": "sesame\n",
    "app.env": 'A="quoted # text" # comment\nB=${A}!\n',
    "base.yaml": "services: {base: {image: plain, environment: {A: base}, networks: {default: {aliases: [first]}}}}\n",
}


def service(script: str, **keys):
    return {"script": script, **keys}


def check(test: str):
    return {"test": test, "interval": "1s", "retries": 2}


def alone(script: str, top=None, **keys):
    return {"services": {"app": service(script, **keys)}, **(top or {})}


def pair(script: str, top=None, client=None, **keys):
    """Return a stack in which `app` runs a script beside the server `db`, which has the `keys`."""
    services = {"db": service("serve; idle", **keys), "app": service(f"{script}; end", depends_on=["db"], **(client or {}))}
    return {"services": services, **(top or {})}


def after(condition: str, first, script="say $(has /out/.ready$V); end"):
    # By default, `app` would also wait for the update of `db`, as that writes to a folder and so counts as its database.
    keys = {"depends_on": {"db": {"condition": f"service_{condition}"}}, "x-stackd": {"stops_before": []}}
    return {"services": {"db": first, "app": service(script, **keys)}}


def crashing(observed: str) -> str:
    return f"say {observed}; [ $(starts) = 1 ] && exit 1; end"


DATA = {"volumes": {"data": {}}}
TWO = {"networks": {"one": {}, "two": {}}}

CASES = {
    "anonymous-volume": alone(crashing("$(count /db/rows)"), restart="always", volumes=["/db"]),
    "image-volume": alone("say $(count /declared/rows); end", image="with-volume"),
    "named-volume": alone(crashing("$(count /db/rows)"), DATA, restart="unless-stopped", volumes=["data:/db"]),
    "filled-volume": alone("say $(has /bin/sh) $(count /bin/rows); end", volumes=["/bin"]),
    "tmpfs": alone(crashing("$(count /scratch/rows)"), restart="on-failure", tmpfs=["/scratch"]),
    "own-files": alone(crashing("$(count /rows)"), restart="always"),
    "missing-folder": alone("say $(count /data/rows); end", volumes=["./data:/data"]),
    "relabelled-folder": alone("say $(writes /data/x); end", volumes=["./data:/data:z"]),
    "read-only-folder": alone("say $(cat /conf/app.txt) $(writes /conf/x); end", volumes=["./conf:/conf:ro"]),
    "mounted-file": alone("say $(cat /app.txt); end", volumes=["./conf/app.txt:/app.txt"]),
    "read-only-root": alone("say $(writes /x); end", read_only=True),
    "exit": alone("say end"),
    "crash": alone("say end; exit 1"),
    "no-restart": alone("say end; exit 1", restart="no"),
    "exit-on-failure": alone("say end", restart="on-failure"),
    "exit-always": alone("say start; [ $(starts) = 1 ] && exit; end", restart="always"),
    "attempts": alone("say start; [ $(starts) = 2 ] && say end; exit 1", restart="on-failure:1"),
    "stop-signal": alone("trap 'say stopped; exit' USR1; end", stop_signal="SIGUSR1"),
    "slow-start": alone("say start; sleep 6; touch /ok; end", restart="always", healthcheck=check("test -e /ok")),
    "unhealthy": alone("say start; touch /ok; sleep 3; rm /ok; sleep 5; end", healthcheck=check("test -e /ok")),
    "own-name": after("healthy", service("serve; idle", healthcheck=check("wget -qO- db")), "say $(fetch db); end"),
    "started": after(
        "started",
        service("serve; idle", healthcheck=check("test -e /out/.ready$$V")),
        "say $(fetch db); touch /out/.ready$V; end",
    ),
    "healthy": after(
        "healthy", service("sleep 2; touch /out/.ready$V; idle", healthcheck=check("test -e /out/.ready$$V") | {"retries": 30})
    ),
    "completed": after("completed_successfully", service("sleep 1; touch /out/.ready$V")),
    "finished": after("started", service("say seeded"), "end"),
    "dotted-name": {"services": {"app.db": service("serve; idle"), "web": service("say $(fetch app.db); end")}},
    "default-name": pair("say $(fetch default-name-db-1)"),
    "container-name": pair("say $(fetch database)", container_name="database"),
    "host-name": pair("say $(fetch primary)", hostname="primary"),
    "link": pair("say $(fetch store)", client={"links": ["db:store"]}),
    "extends": pair(
        "say $(fetch first) $(fetch second)",
        extends={"file": "base.yaml", "service": "base"},
        networks={"default": {"aliases": ["second"]}},
    ),
    "bridge": pair("say $(fetch db)", {"networks": {"default": {"driver": "bridge"}}}),
    "separate-networks": pair("say $(knows db)", TWO, {"networks": ["two"]}, networks=["one"]),
    "two-networks": pair("say $(fetch db)", TWO, {"networks": ["two"]}, networks=["one", "two"]),
    "shared-network": pair("say $(fetch 127.0.0.1)", client={"network_mode": "service:db"}),
    "shared-volume": pair("say $(fetch db) $(cat /db/index.html)", DATA, {"volumes": ["data:/db"]}, volumes=["data:/www"]),
    "env-file": alone('say "$A" "$B"; end', env_file="app.env"),
    "variables": alone('say "$A" "$B"; end', environment={"A": "${COMPOSE_PROJECT_NAME}", "B": "${UNSET:-x} {{.Foo}}"}),
    "profile": {"services": {"app": service("end"), "debug": service("say debug; idle", profiles=["debug"])}},
    "secret": alone("say $(cat /run/secrets/key); end", {"secrets": {"key": {"file": "key.txt"}}}, secrets=["key"]),
    "user": alone("say $(id -u) $(id -G) $PWD; end", user="1000:1001", group_add=["5"], working_dir="/bin"),
    "limits": alone(
        "say $(ulimit -n) $(cat /proc/sys/net/core/somaxconn); end", ulimits={"nofile": 999}, sysctls={"net.core.somaxconn": 77}
    ),
    "extra-hosts": alone("say $(grep nas /etc/hosts); end", extra_hosts=["nas:192.0.2.9"]),
}

DIFFERENCES = {"own-files"}
"""The cases in which the programs observe something else under stackd. docs/reference/stack-file.md lists them."""
