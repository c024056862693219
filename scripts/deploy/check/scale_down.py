"""Checks that the chart refuses to remove the pod of a store that is not decommissioned."""

import json

from commands import CHART, require, run, try_run, wait_until
from kubelet import Kubelet
from release import require_same_pods, server_pods
from services import DOMAIN

STATEFUL_SET_PATH = "/apis/apps/v1/namespaces/default/statefulsets/kv"
GUARD = "kv-scale-down-guard"

UPGRADE = ["helm", "upgrade", "kv", str(CHART), "--reuse-values"]


def check_with_live_stores(kubelet: Kubelet) -> None:
    """The cluster has five stores, and had three in its first revision."""
    refusal = require_refusal(kubelet, [*UPGRADE, "--set", "replicas=4"])
    require("decommission kv-4." in refusal, f"the refusal does not name kv-4: {refusal}")
    require("decommission kv-3." not in refusal, f"the refusal names kv-3: {refusal}")

    run(*UPGRADE)
    require(wanted_replicas(kubelet) == 5, "an upgrade has reused the refused values")
    deployed_revision = json.loads(run("helm", "status", "kv", "--output=json"))["version"]

    refusal = require_refusal(kubelet, ["helm", "rollback", "kv", "1"])
    require("decommission kv-3." in refusal, f"the refusal does not name kv-3: {refusal}")

    # Helm leaves a refused rollback pending, and would reject the next upgrade.
    run("helm", "rollback", "kv", str(deployed_revision))


def check_without_pd(kubelet: Kubelet) -> None:
    """The cluster has three servers, which wait for `init`."""
    run(*UPGRADE, "--set", "replicas=4")
    wait_until("kv-3 has a name", lambda: f"kv-3.kv-peers.{DOMAIN}" in kubelet.services.pod_names())

    refusal = require_refusal(kubelet, [*UPGRADE, "--set", "replicas=3"])
    require("PD cannot confirm that kv-3" in refusal, f"the refusal has another cause: {refusal}")

    run(*UPGRADE, "--set", "replicas=3", "--no-hooks")
    require(wanted_replicas(kubelet) == 3, "--no-hooks does not skip the guard")


def require_refusal(kubelet: Kubelet, command: list[str]) -> str:
    """Requires that the command fails and changes no server. Returns the log of the guard."""
    pods = server_pods(kubelet)

    result = try_run(*command)
    require(result.returncode != 0, f"the chart accepts {command}")
    require(GUARD in result.stderr, f"{command} fails otherwise: {result.stderr}")

    require(wanted_replicas(kubelet) == len(pods), f"{command} has changed the StatefulSet")
    require_same_pods(kubelet, pods)

    [guard] = [pod for name, pod in kubelet.pods.items() if name.startswith(GUARD)]
    return guard.log.read_text()


def wanted_replicas(kubelet: Kubelet) -> int:
    return int(kubelet.control_plane.get(STATEFUL_SET_PATH)["spec"]["replicas"])
