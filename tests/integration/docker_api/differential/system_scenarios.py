"""Scenarios for the protocol's rules, for the cluster's membership, and for the routes that act on containers."""

from __future__ import annotations

import io
import tarfile
import time

from tests.integration.docker_api.differential.scenarios import DATA, events_of, set_availability
from tests.integration.docker_api.differential.service_specs import IMAGE, a_spec
from tests.support.clients.docker_api import ApiClient

HEADERS = ("Api-Version", "Content-Type", "Docker-Experimental", "Ostype")
LISTEN = {"ListenAddr": "0.0.0.0:2377"}


def protocol(t):
    """Check versions, headers, and the encodings of filters, flags and bodies."""
    unversioned = t.through(ApiClient(t.api.path, prefix=""))
    for method in ("HEAD", "GET"):
        unversioned.call(f"{method} ping", method, "/_ping", with_headers=(*HEADERS, "Cache-Control", "Pragma"))
    unversioned.get("version", "/version", with_headers=HEADERS, only=lambda body: {**body, "Components": None})
    unversioned.get("no prefix", "/services", with_headers=HEADERS)
    t.get("oldest version", "/v1.24/services")
    t.get("old version", "/v1.11/services")
    t.get("error", "/services/other", with_headers=HEADERS)
    t.get("info", "/info", only=sorted)
    t.get("image name", "/distribution/BAD:::/json")
    t.call("create", "POST", "/services/create", a_spec("web"), headers={"X-Registry-Auth": "e30="})
    for word in ("1", "True", "yes", "0", "False", "no", "none", ""):
        t.get(f"status={word}", "/services", only=lambda items: "ServiceStatus" in items[0], status=word)
        t.get(f"insertDefaults={word}", "/services/web", only=lambda one: "UpdateConfig" in one["Spec"], insertDefaults=word)
    for filters in ("{", "", "null", {"name": {"other": True}}, {"name": {"other": False}}, {"name": []}):
        t.get(f"filters {filters}", "/services", only=len, filters=filters)
    for kind in ("services", "secrets", "networks"):
        for body in (b"{", b"", b"[]"):
            t.call(f"{kind} with the body {body}", "POST", f"/{kind}/create", body)
    for source in ("spec", "previous-spec"):
        t.update(f"credentials of {source}", "/services/web", a_spec("web", Labels={"a": source}), registryAuthFrom=source)
    t.update("no rollback", "/services/web", a_spec("web"), rollback="none")
    t.update("unknown rollback", "/services/web", a_spec("web"), rollback="other")
    t.call("remove", "DELETE", "/services/web")
    made = t.call("create without a name", "POST", "/services/create", a_spec(""))
    t.get("generated name", f"/services/{made['ID']}", only=lambda one: bool(one["Spec"]["Name"]))
    t.call("remove by ID prefix", "DELETE", f"/services/{made['ID'][:12]}")


def ingress_network(t):
    """Replace the `ingress` network, as setup scripts do to choose its subnet."""
    published = a_spec("web", EndpointSpec={"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]})

    def replace(old, spec):
        t.wait(lambda: t.api.request("DELETE", f"/networks/{old}").status == 204)
        t.wait(lambda: t.api.request("GET", f"/networks/{old}").status == 404)
        t.call(
            f"bridge after {old}", "POST", "/networks/create", {**spec, "Driver": "bridge", "Scope": "swarm", "Ingress": True}
        )
        t.call(f"create after {old}", "POST", "/networks/create", {**spec, "Driver": "overlay", "Ingress": True})
        t.wait(lambda: t.api.get(f"/networks/{spec['Name']}", scope="swarm")["Driver"])

    t.call("create", "POST", "/services/create", published)
    t.call("remove in use", "DELETE", "/networks/ingress")
    t.api.done("DELETE", "/services/web")
    replace(
        "ingress",
        {"Name": "mesh", "Labels": {"a": "1"}, "IPAM": {"Config": [{"Subnet": "10.99.5.0/24", "Gateway": "10.99.5.1"}]}},
    )
    t.get("ingress", "/networks", filters={"name": ["mesh"]})
    t.call("same name", "POST", "/networks/create", {"Name": "mesh", "Driver": "overlay"})
    t.call("create again", "POST", "/services/create", published)
    addresses = t.wait(lambda: t.api.get("/services/web")["Endpoint"].get("VirtualIPs"))
    t.note("network of the service", addresses[0]["NetworkID"] == t.api.get("/networks/mesh")["Id"])
    t.api.done("DELETE", "/services/web")
    replace("mesh", {"Name": "ingress"})


def task_containers(t):
    """Use the container routes on a task's container and on a standalone one."""
    since = f"{time.time():.6f}"
    set_availability(t, "active")
    program = {"Container.Args": ["sh", "-c", "echo out; echo err >&2; exec sleep 1000"], "Container.StopGracePeriod": 0}
    t.call(
        "create",
        "POST",
        "/services/create",
        a_spec("web", Mode={}, **program, **{"TaskTemplate.RestartPolicy": {"Condition": "none"}}),
    )
    (task,) = t.wait(
        lambda: [one for one in t.api.get("/tasks", filters={"service": ["web"]}) if one["Status"]["State"] == "running"]
    )
    path = f"/containers/web.1.{task['ID']}"
    t.get("inspect", f"{path}/json", only=lambda one: [one["Name"], swarm_labels(one["Config"]["Labels"])])
    t.get("list", "/containers/json", only=lambda items: [one["Names"] for one in items], filters={"name": [task["ID"]]})
    t.wait(lambda: b"err" in t.api.get(f"/tasks/{task['ID']}/logs", stderr=1))
    t.get("standard error", "/services/web/logs", stderr=1)
    t.get("logs", f"{path}/logs", stdout=1)
    t.call("attach", "POST", f"{path}/attach", logs=1, stdout=1)
    t.get("top", f"{path}/top", only=lambda body: len(body["Processes"]))
    t.get("stats", f"{path}/stats", only=sorted, stream=0, **{"one-shot": 1})
    t.call("resize", "POST", f"{path}/resize", h="a", w=80)
    t.call("copy in", "PUT", f"{path}/archive", an_archive(), path="/bin")
    for method in ("HEAD", "GET"):
        t.call(f"{method} file", method, f"{path}/archive", only=len, path="/bin/note")
    command = t.call("exec", "POST", f"{path}/exec", {"Cmd": ["sh", "-c", "echo a; exit 3"], "AttachStdout": True})["Id"]
    t.call("start exec", "POST", f"/exec/{command}/start", {})
    t.wait(lambda: not t.api.get(f"/exec/{command}/json")["Running"])
    t.get("inspect exec", f"/exec/{command}/json", only=lambda one: one["ExitCode"])
    t.call("resize exec", "POST", f"/exec/{command}/resize", h="a", w=80)
    t.call("kill", "POST", f"{path}/kill")
    t.call("wait", "POST", f"{path}/wait")
    t.wait(lambda: t.api.get(f"/tasks/{task['ID']}")["DesiredState"] == "shutdown")
    t.get("killed task", f"/tasks/{task['ID']}")
    body = {"Image": IMAGE, "Cmd": ["sleep", "1000"], "StopTimeout": 0, "HostConfig": {"NetworkMode": "none"}}
    t.call("create container", "POST", "/containers/create", body, name="one")
    for action, query in {"start": {}, "restart": {"t": 0}, "rename": {"name": "two"}}.items():
        t.call(action, "POST", f"/containers/one/{action}", **query)
    t.call("remove", "DELETE", "/containers/two", force=1)
    set_availability(t, "drain")
    until = f"{time.time():.6f}"
    cases = [{"container": ["two"], "event": ["rename", "destroy"]}, {"node": ["node1"], "label": ["availability.new"]}]
    for case in (*cases, *({name: ["other"]} for name in ("volume", "plugin", "daemon")), {"task": ["a"], "type": ["config"]}):
        t.get(f"events {case}", "/events", only=events_of, since=since, until=until, filters=case)


def swarm_labels(labels):
    return {name: value for name, value in labels.items() if name.startswith("com.docker.swarm.")}


def an_archive():
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as archive:
        archive.addfile(tarfile.TarInfo("note"))
    return buffer.getvalue()


def failed_updates(t):
    """Read the update status of a service that pauses, and of one that is rolled back."""
    set_availability(t, "active")
    program = {"Container.Args": ["sleep", "1000"], "Container.StopGracePeriod": 0, "Mode": {}}
    for action, state in {"pause": "paused", "rollback": "rollback_completed"}.items():
        settings = {"UpdateConfig": {"FailureAction": action}, "RollbackConfig": {"Monitor": 10**8}}
        spec = a_spec(action, **program, **settings, **{"TaskTemplate.RestartPolicy": {"Delay": 10**8}})
        t.call(f"create {action}", "POST", "/services/create", spec)
        t.wait(lambda: any(one["Status"]["State"] == "running" for one in t.api.get("/tasks", filters={"service": [action]})))  # noqa: B023
        spec["TaskTemplate"]["ContainerSpec"]["Args"] = ["false"]
        t.update(f"update {action}", f"/services/{action}", spec)
        t.wait(lambda: t.api.get(f"/services/{action}").get("UpdateStatus", {}).get("State") == state)  # noqa: B023
        t.get(f"status of {action}", f"/services/{action}", only=lambda one: [one["UpdateStatus"], "PreviousSpec" in one])
        t.api.done("DELETE", f"/services/{action}")
    set_availability(t, "drain")


def membership(t, second, address):
    """Create a cluster on the node at `address`, and let the node of the client `second` join, change its role and leave."""
    other = t.through(second)

    def swarm_of(info):
        return {key: sorted(value) if key == "Cluster" else value for key, value in info["Swarm"].items()}

    def refusals(node, label):
        node.get(f"info {label}", "/info", only=swarm_of)
        for path in ("/swarm", "/swarm/unlockkey", "/nodes", "/services", "/tasks", "/secrets", "/configs"):
            node.get(f"{path} {label}", path)
        node.call(f"secret {label}", "POST", "/secrets/create", {"Name": "a", "Data": DATA})
        node.call(f"network {label}", "POST", "/networks/create", {"Name": "a", "Driver": "overlay"})
        node.call(f"unlock {label}", "POST", "/swarm/unlock", {"UnlockKey": "a"})

    refusals(t, "without a cluster")
    t.call("leave without a cluster", "POST", "/swarm/leave")
    init = {**LISTEN, "AdvertiseAddr": address}
    cases = [{"ListenAddr": "a:b:c"}, {"Spec": {"Name": "other"}}, {"Availability": "a"}, {"DataPathPort": 80}]
    for case in (
        *cases,
        {"DefaultAddrPool": ["junk"], "SubnetSize": 24},
        {"DefaultAddrPool": ["10.99.0.0/16"], "SubnetSize": 30},
    ):
        t.call(f"init {case}", "POST", "/swarm/init", {**init, **case})
        t.get(f"state after {case}", "/info", only=lambda info: info["Swarm"]["LocalNodeState"] == "active")
        t.api.request("POST", "/swarm/leave", force=1)
    options = {"DataPathAddr": address, "DataPathPort": 7789, "DefaultAddrPool": ["10.99.0.0/16"], "SubnetSize": 26}
    options |= {
        "Availability": "drain",
        "AutoLockManagers": True,
        "Spec": {"Labels": {"a": "1"}, "EncryptionConfig": {"AutoLockManagers": True}},
    }
    t.name(t.call("init", "POST", "/swarm/init", {**init, **options}), "first")
    tokens = t.get("created", "/swarm")["JoinTokens"]
    key = t.api.get("/swarm/unlockkey")
    t.update("rotate key", "/swarm", t.api.get("/swarm")["Spec"], rotateManagerUnlockKey="true")
    t.note("key changes", t.api.get("/swarm/unlockkey") != key)
    t.update("no autolock", "/swarm", {**t.api.get("/swarm")["Spec"], "EncryptionConfig": {"AutoLockManagers": False}})
    join = {**LISTEN, "RemoteAddrs": [f"{address}:2377"], "JoinToken": tokens["Worker"], "Availability": "pause"}
    for label, case in {"a bad token": {"JoinToken": "a"}, "no manager": {"RemoteAddrs": []}, "a token": {}}.items():
        other.call(f"join with {label}", "POST", "/swarm/join", {**join, **case})
    t.name(worker := other.api.get("/info")["Swarm"]["NodeID"], "second")
    path = f"/nodes/{worker}"

    def shown(node):
        return {key: node.get(key) for key in ("Spec", "Status", "ManagerStatus")}

    t.wait(lambda: t.api.get(path)["Status"]["State"] == "ready")
    spec = t.get("worker", path, only=shown)["Spec"]
    refusals(other, "on a worker")
    t.call("remove a ready node", "DELETE", path)
    for role in ("manager", "worker"):
        is_manager = role == "manager"
        t.update(f"make it a {role}", path, {**spec, "Role": role})
        t.wait(lambda: other.api.get("/info")["Swarm"]["ControlAvailable"] is is_manager)  # noqa: B023
        t.wait(lambda: (t.api.get(path).get("ManagerStatus", {}).get("Reachability") == "reachable") is is_manager)  # noqa: B023
        t.get(f"as a {role}", path, only=lambda node: [node["Spec"], node.get("ManagerStatus")])
        t.get(f"counts with a {role}", "/info", only=lambda info: [info["Swarm"]["Nodes"], info["Swarm"]["Managers"]])
    t.call("remove by force", "DELETE", path, force=1)
    other.call("leave", "POST", "/swarm/leave", force=1)
    t.call("new cluster", "POST", "/swarm/init", {**init, "ForceNewCluster": True})
    t.call("leave by force", "POST", "/swarm/leave", force=1)
    t.get("info at the end", "/info", only=swarm_of)
