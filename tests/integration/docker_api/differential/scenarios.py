"""The requests of the differential test. Each scenario starts and ends with an empty cluster whose only node is drained."""

from __future__ import annotations

import base64
import json
import random
import time

from tests.integration.docker_api.differential.service_specs import IMAGE, SECOND, a_spec, field_values, random_fields

DATA = base64.b64encode(b"x").decode()
LABELS = {"prod-shop": {"env": "prod", "app": "shop"}, "test-shop": {"env": "test", "app": "shop"}, "test": {"env": "test"}}
LABEL_FILTERS = [["env"], ["env=test"], ["env=test", "app=shop"], ["env=test", "app"], ["env="], ["other"]]


def names(items):
    return sorted(item.get("Name") or item["Spec"]["Name"] for item in items)


def own_names(networks):
    return [name for name in names(networks) if name not in ("docker_gwbridge",)]


def clear(t):
    """Remove everything that a scenario has created."""
    for kind in ("services", "configs", "secrets"):
        for item in t.api.get(f"/{kind}"):
            t.api.done("DELETE", f"/{kind}/{item['ID']}")
    for network in t.api.get("/networks", filters={"type": ["custom"]}):
        if network["Name"] not in ("ingress", "docker_gwbridge"):
            t.wait(lambda network=network: t.api.request("DELETE", f"/networks/{network['Id']}").status in (204, 404))


def set_availability(t, availability):
    (node,) = t.api.get("/nodes")
    t.update(f"node {availability} {len(t.answers)}", f"/nodes/{node['ID']}", {**node["Spec"], "Availability": availability})


def create_referenced_objects(t):
    return {
        "Secret": t.call("create secret", "POST", "/secrets/create", {"Name": "secret", "Data": DATA})["ID"],
        "Config": t.call("create config", "POST", "/configs/create", {"Name": "config", "Data": DATA})["ID"],
        "Network": t.call("create network", "POST", "/networks/create", {"Name": "net", "Driver": "overlay"})["Id"],
    }


def specs_of(service):
    return {key: service.get(key) for key in ("Spec", "PreviousSpec")}


def service_fields(t):
    """Create a service with each spelling of each field, and read it back."""
    for path, values in field_values(create_referenced_objects(t)).items():
        for number, value in enumerate(values):
            label = f"{path} {number}"
            if "ID" in t.call(f"create {label}", "POST", "/services/create", a_spec("web", **{path: value})):
                t.get(f"read {label}", "/services/web", only=specs_of)
                t.get(f"defaults {label}", "/services/web", only=specs_of, insertDefaults=1)
                t.api.done("DELETE", "/services/web")


def service_updates(t, rounds=5):
    """Update a service through random specs, and roll back some of the updates."""
    values, entropy = field_values(create_referenced_objects(t)), random.Random(rounds)
    t.call("create", "POST", "/services/create", a_spec("web"))
    for number in range(rounds):
        before = t.version("/services/web")
        spec = a_spec("web", **random_fields(values, entropy), Labels={"round": str(number)})
        t.update(f"update {number}", "/services/web", spec)
        t.get(f"updated {number}", "/services", only=lambda items: [specs_of(item) for item in items])
        t.note(f"version rises {number}", t.version("/services/web") > before)
        if number % 3 == 2:
            t.update(f"roll back {number}", "/services/web", spec, rollback="previous")
            t.get(f"rolled back {number}", "/services/web", only=lambda service: service["Spec"])
    t.update("last update", "/services/web", a_spec("web", Labels={"last": ""}))
    before = t.version("/services/web")
    t.update("repeated update", "/services/web", a_spec("web", Labels={"last": ""}))
    t.note("version rises without a change", t.version("/services/web") > before)
    t.get("after a repeated update", "/services/web", only=specs_of)


def service_endpoints(t):
    """Read the endpoint and the predefined networks of services."""
    create_referenced_objects(t)
    ports = [{"Name": "a", "TargetPort": 80, "PublishedPort": 8080}, {"TargetPort": 81, "PublishMode": "host"}]
    host = t.api.get("/networks/host")["Id"]
    cases = {
        "plain": {},
        "ports": {"EndpointSpec": {"Ports": ports}},
        "both": {"EndpointSpec": {"Ports": [{"TargetPort": 80}]}, "TaskTemplate.Networks": [{"Target": "net"}]},
        "dnsrr": {"EndpointSpec": {"Mode": "dnsrr"}, "TaskTemplate.Networks": [{"Target": "net"}]},
        "host": {"TaskTemplate.Networks": [{"Target": "host"}]},
        "host-id": {"TaskTemplate.Networks": [{"Target": host}]},
        "job": {"Mode": {"ReplicatedJob": {}}},
    }
    for name, fields in cases.items():
        t.call(f"create {name}", "POST", "/services/create", a_spec(name, **fields))
    t.wait(lambda: len(t.api.get("/services/both")["Endpoint"].get("VirtualIPs", ())) == 2)
    for name in cases:
        t.get(f"read {name}", f"/services/{name}")
    t.get("status", "/services", only=lambda items: {one["Spec"]["Name"]: one["ServiceStatus"] for one in items}, status=1)
    target = t.api.get("/services/host")["Spec"]["TaskTemplate"]["Networks"][0]["Target"]
    t.get("host network", f"/networks/{target}", only=lambda network: network["Name"], scope="swarm")


def service_refusals(t):
    ids = create_referenced_objects(t)
    t.call("create local network", "POST", "/networks/create", {"Name": "local"})
    port = {"TargetPort": 80, "PublishedPort": 80}
    secret = {"SecretID": ids["Secret"], "SecretName": "secret", "File": {"Name": "a", "UID": "0", "GID": "0"}}
    config = {"ConfigID": ids["Config"], "ConfigName": "config", "File": secret["File"]}
    used = {"Container.Secrets": [secret], "Container.Configs": [config], "TaskTemplate.Networks": [{"Target": "net"}]}
    taken = a_spec("taken", EndpointSpec={"Ports": [port]}, **used)
    t.call("create", "POST", "/services/create", taken)
    cases = {
        "name in use": {"Name": "taken"},
        "name": {"Name": "a b"},
        "long name": {"Name": "a" * 64},
        "no container": {"TaskTemplate": {}},
        "no image": {"Container.Image": ""},
        "image": {"Container.Image": "BAD:::"},
        "two modes": {"Mode": {"Global": {}, "Replicated": {}}},
        "constraint": {"TaskTemplate.Placement": {"Constraints": ["node.role"]}},
        "condition": {"TaskTemplate.RestartPolicy": {"Condition": "sometimes"}},
        "failure action": {"UpdateConfig": {"FailureAction": "explode"}},
        "order": {"UpdateConfig": {"Order": "sideways"}},
        "ratio": {"UpdateConfig": {"MaxFailureRatio": 2}},
        "endpoint mode": {"EndpointSpec": {"Mode": "weird"}},
        "dnsrr": {"EndpointSpec": {"Mode": "dnsrr", "Ports": [{"TargetPort": 1}]}},
        "port twice": {"EndpointSpec": {"Ports": [{**port, "PublishedPort": 1}, {"TargetPort": 2, "PublishedPort": 1}]}},
        "port in use": {"EndpointSpec": {"Ports": [port]}},
        "unknown network": {"TaskTemplate.Networks": [{"Target": "other"}]},
        "local network": {"TaskTemplate.Networks": [{"Target": "local"}]},
        "ingress network": {"TaskTemplate.Networks": [{"Target": "ingress"}]},
        "cpu": {"TaskTemplate.Resources": {"Limits": {"NanoCPUs": 1}}},
        "memory": {"TaskTemplate.Resources": {"Limits": {"MemoryBytes": 1024}}},
        "mount twice": {"Container.Mounts": [{"Type": "volume", "Target": "/a"}] * 2},
        "unknown secret": {"Container.Secrets": [{**secret, "SecretID": "other", "SecretName": "other"}]},
        "unknown config": {"Container.Configs": [{**config, "ConfigID": "other", "ConfigName": "other"}]},
        "interval": {"Container.Healthcheck": {"Interval": 5}},
        "plugin": {"TaskTemplate": {"Runtime": "plugin"}},
        "runtime": {"TaskTemplate.Runtime": "other"},
        "attachment": {"TaskTemplate": {"Runtime": "attachment", "NetworkAttachmentSpec": {"ContainerID": "a"}}},
        "mount type": {"Container.Mounts": [{"Type": "other", "Target": "/a"}]},
        "mount options": {"Container.Mounts": [{"Type": "volume", "Target": "/a", "BindOptions": {"Propagation": "other"}}]},
        "negative delay": {"UpdateConfig": {"Delay": -1}},
        "template": {"Container.Hostname": "{{.Other}}"},
        "job update": {"Mode": {"ReplicatedJob": {}}, "UpdateConfig": {}},
    }
    for label, fields in cases.items():
        t.call(label, "POST", "/services/create", a_spec("web", **fields))
        t.api.request("DELETE", "/services/web")
    t.call("stale", "POST", "/services/taken/update", taken, version=1)
    t.call("no version", "POST", "/services/taken/update", taken)
    t.update("no previous spec", "/services/taken", taken, rollback="previous")
    t.update("rename", "/services/taken", {**taken, "Name": "other"})
    t.update("change mode", "/services/taken", {**taken, "Mode": {"Global": {}}})
    t.update("registryAuthFrom", "/services/taken", taken, registryAuthFrom="other")
    t.get("no stream", "/services/taken/logs")
    t.get("negative tail", "/services/taken/logs", stdout=1, tail=-5)
    for path in ("/secrets/secret", "/configs/config", "/networks/net", "/networks/bridge"):
        t.call(f"remove {path}", "DELETE", path)
    for kind in ("services", "tasks", "nodes", "secrets", "configs", "networks"):
        t.get(f"unknown in {kind}", f"/{kind}/other")
        t.call(f"remove unknown in {kind}", "DELETE", f"/{kind}/other")
        t.get(f"unknown filter of {kind}", f"/{kind}", filters={"other": ["a"]})
    t.get("logs of an unknown service", "/services/other/logs", stdout=1)
    t.get("unknown route", "/other")
    t.get("new version", "/v1.99/info")


def filters(t):
    """List and prune with every filter."""
    for name, labels in LABELS.items():
        mode = {"Global": {}} if name == "test" else {"Replicated": {"Replicas": 1}}
        t.call(f"service {name}", "POST", "/services/create", a_spec(name, Labels=labels, Mode=mode))
        for kind in ("secrets", "configs"):
            t.call(f"{kind} {name}", "POST", f"/{kind}/create", {"Name": name, "Labels": labels, "Data": DATA})
    create_labelled_networks(t)
    t.wait(lambda: len(t.api.get("/tasks", filters={"label": ["env"]})) == 2)
    common = [{}, *({"label": values} for values in LABEL_FILTERS), {"name": ["test"], "label": ["app"]}]
    common += [{"name": values} for values in (["test"], ["prod", "test-"], ["shop"], ["^test$"], ["TEST"], {"test": True})]
    special = {
        "services": [
            {"mode": ["global"]},
            {"mode": ["replicated", "global"]},
            {"runtime": ["container"]},
            {"mode": ["other"]},
            {"mode": ["replicated-job"]},
        ],
        "secrets": [{"names": ["test"]}],
        "configs": [{"names": ["test"]}],
        "networks": [
            {"driver": ["overlay"]},
            {"scope": ["swarm"]},
            {"scope": ["local"]},
            {"scope": ["other"]},
            {"type": ["other"]},
        ],
        "tasks": [{"service": ["test-shop"]}, {"service": ["other"]}, {"node": ["other"]}, {"_up-to-date": ["true"]}],
    }
    special["networks"] += [{"type": ["custom"]}, {"type": ["builtin"]}, {"dangling": ["true"]}, {"dangling": ["false"]}]
    special["tasks"] += [{"desired-state": [state]} for state in ("running", "shutdown", "accepted", "other")] + [
        {"runtime": ["plugin"]}
    ]
    for kind, cases in special.items():
        only = {"tasks": lambda tasks: sorted(t.names_of(task["ServiceID"] for task in tasks)), "networks": own_names}.get(
            kind, names
        )
        for case in (*common, *cases):
            t.get(f"{kind} {json.dumps(case)}", f"/{kind}", only=only, filters=case)
        first = t.api.get(f"/{kind}", filters={"label": ["env=prod"]})[0]
        identifier = first.get("ID") or first["Id"]
        t.get(f"{kind} by ID prefix", f"/{kind}", only=len, filters={"id": [identifier[:9]]})
        t.get(
            f"one of {kind} by ID prefix",
            f"/{kind}/{identifier[:9]}",
            only=lambda one, wanted=identifier: wanted in one.values(),
        )
    prunes = [{"label": values} for values in LABEL_FILTERS] + [{"label!": values} for values in LABEL_FILTERS]
    for case in (*prunes, {"until": ["1h"]}, {"until": ["2200-01-01T00:00:00Z"]}, {"until": ["1h", "2h"]}, {"other": ["a"]}):
        t.call(f"prune {json.dumps(case)}", "POST", "/networks/prune", only=pruned, filters=case)
        create_labelled_networks(t)


def pruned(body):
    return sorted(name for name in body["NetworksDeleted"] or () if name != "docker_gwbridge")


def create_labelled_networks(t):
    present = names(t.api.get("/networks"))
    wanted = [{"Name": name, "Driver": "overlay", "Labels": labels} for name, labels in LABELS.items()]
    for network in (*wanted, {"Name": "local", "Labels": {"env": "test"}}):
        if network["Name"] not in present:
            t.api.done("POST", "/networks/create", network)


def files(t):
    """Create, read, update and remove configs and secrets."""
    for kind in ("secrets", "configs"):
        spec = {"Name": "a", "Data": DATA}
        cases = [{}, {"Labels": {"a": ""}}, {"Templating": {"Name": "golang"}}, {"Name": "A.b_c"}]
        cases += [{"Name": ""}, {"Name": "a b"}, {"Data": ""}, {"Data": base64.b64encode(b"x" * 1_024_001).decode()}]
        cases += [{"Name": "a" * 65}, {"Templating": {"Name": "other"}}, {"Data": "not base64"}, {"Driver": {"Name": "vault"}}]
        cases += [{"Data": base64.b64encode(b"x" * size).decode()} for size in (511_999, 512_001) if kind == "secrets"]
        for number, case in enumerate(cases):
            if "ID" in (made := t.call(f"create {kind} {number}", "POST", f"/{kind}/create", {**spec, **case})):
                t.get(f"read {kind} {number}", f"/{kind}/{made['ID']}")
                t.call(f"remove {kind} {number}", "DELETE", f"/{kind}/{made['ID']}")
        first = t.call(f"create {kind}", "POST", f"/{kind}/create", spec)["ID"]
        t.call(f"create {kind} twice", "POST", f"/{kind}/create", spec)
        t.note(f"{kind} named like an ID", t.api.done("POST", f"/{kind}/create", {**spec, "Name": first})["ID"] != first)
        for label, case in {"labels": {"Labels": {"b": "2"}}, "data": {"Data": "eQ=="}, "name": {"Name": "b"}}.items():
            t.update(f"update {label} of {kind}", f"/{kind}/{first}", {**spec, **case})
        before = t.version(f"/{kind}/{first}")
        t.update(f"repeat update of {kind}", f"/{kind}/{first}", {**spec, "Labels": {"b": "2"}})
        t.note(f"version of {kind} rises without a change", t.version(f"/{kind}/{first}") > before)
        t.call(f"stale {kind}", "POST", f"/{kind}/{first}/update", spec, version=1)
        t.get(f"updated {kind}", f"/{kind}/{first}")


def networks(t):
    pool = {"Subnet": "10.99.0.0/24", "IPRange": "10.99.0.128/25", "Gateway": "10.99.0.9"}
    cases = [
        {},
        {"Attachable": True, "Internal": True, "Labels": {"a": ""}, "Options": {"a": "b"}},
        {"Labels": {}, "Options": {}, "IPAM": {"Driver": "default", "Options": {}, "Config": []}},
        {"IPAM": {"Config": [pool], "Options": {"foo": "bar"}}},
        {"IPAM": {"Config": [{"Subnet": "10.99.1.0/24"}]}},
        {"IPAM": {"Config": [{"Subnet": "junk"}]}},
        {"Driver": "bridge", "Scope": "swarm"},
        {"Ingress": True},
        {"Name": "host"},
        {"EnableIPv6": True, "IPAM": {"Config": [{"Subnet": "10.99.2.0/24"}, {"Subnet": "fd99::/64"}]}},
        {"ConfigFrom": {"Network": "other"}},
        {"Name": "a b"},
    ]
    for number, case in enumerate(cases):
        if "Id" in (made := t.call(f"create {number}", "POST", "/networks/create", {"Name": "a", "Driver": "overlay", **case})):
            t.wait(lambda: t.api.get("/networks/a")["Driver"])
            t.get(f"read {number}", "/networks/a", verbose=number % 2)
            t.get(f"list {number}", "/networks", filters={"name": ["a"], "scope": ["swarm"]})
            t.call(f"remove {number}", "DELETE", f"/networks/{made['Id']}")
    for first in ("overlay", "bridge"):
        t.call(f"create {first}", "POST", "/networks/create", {"Name": f"my-{first}", "Driver": first})
        t.wait(lambda first=first: t.api.get(f"/networks/my-{first}")["Driver"])
        for second in ("overlay", "bridge"):
            spec = {"Name": f"my-{first}", "Driver": second, "CheckDuplicate": True}
            t.call(f"create {second} after {first}", "POST", "/networks/create", spec)
        for scope in ("swarm", "local"):
            t.get(f"{first} in scope {scope}", f"/networks/my-{first}", only=lambda network: network["Driver"], scope=scope)
    t.get("ingress", "/networks", filters={"name": ["ingress"]})


def nodes(t):
    (node,) = t.api.get("/nodes")
    path, spec = f"/nodes/{node['ID']}", node["Spec"]
    t.update("label", path, {**spec, "Labels": {"a": "1", "b": ""}})
    t.get("read", f"/nodes/{node['Description']['Hostname']}")
    cases = [{"node.label": values} for values in (["a"], ["a=1", "b"], ["a=1", "c"])] + [
        {"label": ["a"]},
        {"name": ["no"]},
        {"name": ["other"]},
    ]
    cases += [{"role": [role]} for role in ("manager", "worker", "other")]
    for case in (*cases, *({"membership": [word]} for word in ("accepted", "pending", "other"))):
        t.get(f"list {json.dumps(case)}", "/nodes", only=len, filters=case)
    for label, case in {"role": {"Role": "boss"}, "availability": {"Availability": "a"}, "demote": {"Role": "worker"}}.items():
        t.update(label, path, {**spec, **case})
    t.get("list by ID prefix", "/nodes", only=len, filters={"id": [node["ID"][:9]]})
    t.get("read by ID prefix", path[:16], only=lambda one: one["ID"] == node["ID"])
    t.update("name", path, {**spec, "Name": "own"})
    t.get("named", path, only=lambda one: one["Spec"])
    t.call("version", "POST", f"{path}/update", spec)
    t.call("stale", "POST", f"{path}/update", spec, version=1)
    t.call("remove", "DELETE", path, force=1)
    t.update("unlabel", path, spec)
    before = t.version(path)
    t.update("repeat", path, spec)
    t.note("version rises without a change", t.version(path) > before)


def swarm(t):
    """Read and change the settings of the cluster."""
    spec = t.get("read", "/swarm")["Spec"]
    t.get("info", "/info", only=lambda info: {**info["Swarm"], "Cluster": sorted(info["Swarm"]["Cluster"])})
    t.get("ping", "/_ping")
    changes = {
        "nothing": {},
        "labels": {"Labels": {"a": "1"}},
        "history": {"Orchestration": {"TaskHistoryRetentionLimit": 3}},
        "raft": {"Raft": {**spec["Raft"], "SnapshotInterval": 5000, "KeepOldSnapshots": 2}},
        "ticks": {"Raft": {**spec["Raft"], "LogEntriesForSlowFollowers": 400, "ElectionTick": 12, "HeartbeatTick": 2}},
        "heartbeat": {"Dispatcher": {"HeartbeatPeriod": 9 * SECOND}},
        "expiry": {"CAConfig": {"NodeCertExpiry": 48 * 3600 * SECOND}},
        "log driver": {"TaskDefaults": {"LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}}}},
        "no log driver": {"TaskDefaults": {}},
        "name": {"Name": "other"},
        "negative heartbeat": {"Dispatcher": {"HeartbeatPeriod": -1}},
        "short expiry": {"CAConfig": {"NodeCertExpiry": SECOND}},
        "lock": {"EncryptionConfig": {"AutoLockManagers": True}},
        "unlock": {"EncryptionConfig": {"AutoLockManagers": False}},
    }
    for label, change in changes.items():
        before = t.api.get("/swarm")
        t.update(f"update {label}", "/swarm", {**before["Spec"], **change})
        t.get(f"after {label}", "/swarm", only=lambda body: body["Spec"])
        t.note(f"version after {label}", t.version("/swarm") > before["Version"]["Index"] or None)
        t.get(f"unlock key after {label}", "/swarm/unlockkey", only=lambda body: bool(body["UnlockKey"]))
    before = t.api.get("/swarm")
    for flag in ("rotateWorkerToken", "rotateManagerToken"):
        t.update(flag, "/swarm", before["Spec"], **{flag: "true"})
        tokens = t.api.get("/swarm")["JoinTokens"]
        t.note(f"tokens after {flag}", {role: token != before["JoinTokens"][role] for role, token in tokens.items()})
    t.update("null", "/swarm", b"null")
    t.update("root without a key", "/swarm", {**spec, "CAConfig": {"SigningCACert": "junk"}})
    t.update("external CA", "/swarm", {**spec, "CAConfig": {"ExternalCAs": [{"Protocol": "other", "URL": "", "CACert": ""}]}})
    t.call("stale", "POST", "/swarm/update", spec, version=1)
    t.update("flag", "/swarm", spec, rotateWorkerToken="maybe")
    t.call("not locked", "POST", "/swarm/unlock", {"UnlockKey": "a"})
    t.call("init", "POST", "/swarm/init", {"ListenAddr": "0.0.0.0:2377"})
    t.call("join", "POST", "/swarm/join", {"ListenAddr": "0.0.0.0:2377", "RemoteAddrs": ["127.0.0.1:1"], "JoinToken": "a"})
    t.call("leave", "POST", "/swarm/leave")


def root_rotation(t):
    for label in ("first", "second"):
        before = t.api.get("/swarm")
        t.update(label, "/swarm", {**before["Spec"], "CAConfig": {**before["Spec"]["CAConfig"], "ForceRotate": 1}})
        t.wait(lambda: not t.api.get("/swarm")["RootRotationInProgress"])
        after = t.api.get("/swarm")
        t.note(f"after {label}", [after["TLSInfo"] != before["TLSInfo"], after["Spec"]["CAConfig"].get("ForceRotate")])


def events_of(body):
    lines = [json.loads(line) for line in body.splitlines()] if isinstance(body, bytes) else [body]
    return [event for event in lines if event["Type"] != "task"]


def events(t):
    since = f"{time.time():.6f}"
    create_referenced_objects(t)
    t.call("create", "POST", "/services/create", a_spec("my-web"))
    changed = a_spec("my-web", Mode={"Replicated": {"Replicas": 1}}, **{"Container.Image": "busybox:2"})
    t.update("update", "/services/my-web", changed)
    t.update("relabel", "/configs/config", {"Name": "config", "Labels": {"a": "1"}})
    clear(t)
    last = {"type": ["network"], "event": ["remove"]}  # Swarm dates a removal when it publishes the event, after its response
    t.wait(lambda: t.api.get("/events", since=since, until=f"{time.time():.6f}", filters=last))
    cases = [{"type": [kind]} for kind in ("service", "secret", "config")] + [
        {"type": ["network"], "event": ["create", "remove"]}
    ]
    cases += [{"service": ["my-"]}]  # a prefix that no random ID has
    cases += [{"secret": ["secret"]}, {"config": ["config"]}, {"network": ["net"], "event": ["remove"]}]
    cases += [{"scope": ["swarm"], "label": ["name=my-web", "image.new"]}, {"scope": ["local"], "type": ["config"]}]
    cases += [{"image": ["my-web"]}, {"other": ["a"], "type": ["config"]}]
    until = f"{time.time():.6f}"
    for case in cases:
        t.get(f"events {json.dumps(case)}", "/events", only=events_of, since=since, until=until, filters=case)
    t.get("since 0", "/events", only=bool, since=0, until=until, filters={"type": ["config"]})
    t.get("reversed", "/events", since=until, until=since)


def tasks(t):
    """Run tasks, and read them, their containers, their logs and the events of an update."""
    since = f"{time.time():.6f}"
    set_availability(t, "active")
    program = {"Container.Args": ["sh", "-c", "echo one; echo two; exec sleep 1000"], "Container.StopGracePeriod": 0}
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 9100, "PublishMode": "host"}]}
    logging = {"Container.Env": ["X=a b"], "TaskTemplate.LogDriver": {"Name": "json-file", "Options": {"env": "X"}}}
    specs = {
        "web": a_spec("web", Mode={}, UpdateConfig={"Monitor": SECOND // 10}, **program, **logging),
        "each": a_spec("each", Mode={"Global": {}}, EndpointSpec=ports, **program, **{"Container.TTY": True}),
        "job": a_spec("job", Mode={"ReplicatedJob": {}}, **{"Container.Args": ["true"]}),
        "stuck": a_spec("stuck", Mode={}, **{"TaskTemplate.Placement": {"Constraints": ["node.labels.a==b"]}}),
    }
    t.call("create network", "POST", "/networks/create", {"Name": "net", "Driver": "overlay", "Attachable": True})
    specs["stuck"]["TaskTemplate"]["Networks"] = [{"Target": "net"}]
    for name, spec in specs.items():
        t.call(f"create {name}", "POST", "/services/create", spec)
    for name, state in {"web": "running", "each": "running", "job": "complete", "stuck": "pending"}.items():

        def settled(name=name, state=state):
            found = t.api.get("/tasks", filters={"service": [name]})
            return [task for task in found if task["Status"]["State"] == state and (name != "stuck" or "Err" in task["Status"])]

        (task,) = t.wait(settled)
        t.get(f"task of {name}", f"/tasks/{task['ID']}")
        t.get(f"container by task ID of {name}", f"/containers/{task['ID']}/json", only=bool)
        if state == "running":
            t.wait(lambda task=task: b"two" in t.api.get(f"/tasks/{task['ID']}/logs", stdout=1))
            for query in ({}, {"details": 1}, {"timestamps": 1}, {"tail": 1}, {"since": 7_000_000_000}):
                t.get(f"logs of {name} {query}", f"/services/{name}/logs", stdout=1, **query)
            t.get(f"tasks of the node for {name}", "/tasks", only=len, filters={"node": ["node1"], "service": [name]})
            t.get(f"task logs of {name}", f"/tasks/{task['ID']}/logs", stdout=1, stderr=1)
    t.get("status", "/services", only=lambda items: {one["Spec"]["Name"]: one["ServiceStatus"] for one in items}, status=1)
    for value in ("true", "false"):
        t.get(f"is-task {value}", "/containers/json", only=len, filters={"is-task": [value]})
    specs["web"]["TaskTemplate"]["ForceUpdate"] = 1
    t.update("force", "/services/web", specs["web"])
    t.wait(lambda: t.api.get("/services/web")["UpdateStatus"]["State"] == "completed")
    t.get("updated", "/services/web", only=lambda service: service["UpdateStatus"])
    t.get(
        "events",
        "/events",
        only=events_of,
        since=since,
        until=f"{time.time():.6f}",
        filters={"type": ["service"], "service": ["web"]},
    )
    set_availability(t, "drain")


def containers(t):
    """Create containers on overlay networks. They aren't started, because Swarm's overlay needs IPVS."""
    for name, attachable in (("open", True), ("closed", False)):
        t.call(name, "POST", "/networks/create", {"Name": name, "Driver": "overlay", "Attachable": attachable})
    body = {"Image": IMAGE, "Cmd": ["sleep", "1000"], "HostConfig": {"NetworkMode": "open"}}
    t.call("create", "POST", "/containers/create", body, name="one")

    def shown(container):
        config = container["Config"]
        program = (container["Path"], container["Args"], config["Entrypoint"], config["Cmd"], config["Labels"])
        return [
            *program,
            container["Mounts"],
            container["HostConfig"]["NetworkMode"],
            list(container["NetworkSettings"]["Networks"]),
        ]

    t.get("inspect", "/containers/one/json", only=shown)
    t.get(
        "list", "/containers/json", only=lambda items: [one["Command"] for one in items], all=1, filters={"network": ["open"]}
    )
    t.call("remove", "DELETE", "/containers/one")
    t.call("create unconnected", "POST", "/containers/create", {**body, "HostConfig": {}}, name="two")
    for network in ("open", "closed", "other"):
        for action in ("connect", "disconnect"):
            t.call(f"{action} {network}", "POST", f"/networks/{network}/{action}", {"Container": "two"})
            t.get(
                f"after {action} {network}", "/containers/two/json", only=lambda one: sorted(one["NetworkSettings"]["Networks"])
            )
    t.call("connect an unknown container", "POST", "/networks/open/connect", {"Container": "other"})
    t.call("remove unconnected", "DELETE", "/containers/two")
