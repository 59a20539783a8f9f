"""Checks the manifest, the only argument. Prints the server's arguments and probe paths as JSON."""

import json
import sys

import yaml

documents = {(one["kind"], one["metadata"]["name"]): one["spec"] for one in yaml.safe_load_all(open(sys.argv[1]))}
nodes = documents["StatefulSet", "quorate"]
pod = nodes["template"]["spec"]
(container,) = pod["containers"]

# `kubectl apply` cannot change the other fields in a running cluster.
mutable = ("replicas", "template", "minReadySeconds")
claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
assert {name: value for name, value in nodes.items() if name not in mutable} == {
    "serviceName": "quorate-nodes",
    "podManagementPolicy": "Parallel",
    "selector": {"matchLabels": {"app": "quorate"}},
    "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
}

# The `restricted` Pod Security Standard.
assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
assert pod["securityContext"]["runAsNonRoot"] and pod["securityContext"]["runAsUser"] != 0
assert container["securityContext"] == {
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
}
assert not any(name.startswith("host") for one in [pod, *container["ports"]] for name in one)
assert all(set(volume) == {"name", "secret"} for volume in pod["volumes"])

# A percentage in maxmemory is of the limit, so all of that has to be reserved.
requests, limits = container["resources"]["requests"], container["resources"]["limits"]
assert requests["memory"] == limits["memory"] and "cpu" in requests and "cpu" in limits

ports = {port["name"]: port["containerPort"] for port in container["ports"]}
services = {name: spec for (kind, name), spec in documents.items() if kind == "Service"}
for service in services.values():
    assert service["selector"] == nodes["template"]["metadata"]["labels"]
    assert service["ipFamilyPolicy"] == "PreferDualStack"
    assert all(ports[port["name"]] == port["port"] for port in service["ports"])
assert {name: (one.get("clusterIP"), one.get("publishNotReadyAddresses")) for name, one in services.items()} == {
    "quorate": (None, None),
    "quorate-any": (None, True),
    "quorate-nodes": ("None", True),
}

# A terminating pod sends its clients to the Service of the ready pods, and has the time to wait for them.
option = dict(zip(container["args"], container["args"][1:], strict=False))
assert option["--handoff-address"] == f"quorate.$(NAMESPACE).svc:{ports['redis']}"
assert 0 < int(option["--handoff-timeout"]) < pod["terminationGracePeriodSeconds"] - 30

fields = {one["name"]: one["valueFrom"]["fieldRef"]["fieldPath"] for one in container["env"]}
assert fields == {"NAME": "metadata.name", "NAMESPACE": "metadata.namespace"}
probes = [container[probe]["httpGet"]["path"] for probe in ("startupProbe", "livenessProbe", "readinessProbe")]
print(json.dumps({"args": container["args"], "probes": probes}))
