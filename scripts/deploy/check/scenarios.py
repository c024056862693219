"""Operates a release by the manual, under load, and checks that it loses no acknowledged write."""

import json
import ssl
import time
from collections import Counter
from http import HTTPStatus

import manual
import volumes
from commands import CHART, report, require, retry, run, try_run, wait_until
from control_plane import NAMESPACE_PATH
from kubelet import ZONE_LABEL, Kubelet
from load import SERVICE, SERVICE_HOST, ApiClient, Load
from pod import Pod
from services import DNS_DELAY_SECONDS

CTL = "/etc/tikv/ctl"

# Servers that are starved of CPU lose their leaders, whatever the chart does. The check reports
# these failures, and tolerates them.
FAILURES_OF_A_BUSY_MACHINE = {"status 503", "status 504", "TimeoutError"}


def check_plain(kubelet: Kubelet) -> None:
    """The default values: the names of the API, a misspelt key, and a restart of all servers."""
    install(kubelet, "Installing", start_order=["kv-1", "kv-2", "kv-0"], further_flags=[])
    client = ApiClient(kubelet.services)
    load = Load(client)
    end_orderly_phase(load, "plain: installed")

    check_host_names(client)
    require(has_plaintext(kubelet, "data-kv-0"), "the search for plaintext finds none")

    roll_back_misspelt_key(kubelet)
    end_orderly_phase(load, "plain: rolled back a misspelt key")

    restart_all_at_once(kubelet)
    load.end_phase("plain: restarted all servers at once")

    load.stop_and_read_back()
    manual.follow(kubelet, "Uninstalling")


def check_secure(kubelet: Kubelet) -> None:
    """TLS, the master key and zones: an update, an eviction, scaling and a backup."""
    install(
        kubelet,
        "TLS and the master key",
        start_order=["kv-2", "kv-0", "kv-1"],
        further_flags=["--set", "spread.zones=required,spread.zoneLabels=true"],
    )
    tls = ssl.create_default_context(cafile="certs/ca.pem")
    tls.load_cert_chain("certs/app.pem", "certs/app-key.pem")
    load = Load(ApiClient(kubelet.services, tls))

    split_regions(kubelet)
    end_orderly_phase(load, "secure: installed")

    roll(kubelet)
    end_orderly_phase(load, "secure: replaced each pod")

    evict(kubelet)
    end_orderly_phase(load, "secure: evicted a pod")

    first_pods = kubelet.pods
    scale_up(kubelet)
    end_orderly_phase(load, "secure: grew to five")

    manual.follow(kubelet, "Scaling down")
    wait_until_healthy(kubelet, servers=3)
    end_orderly_phase(load, "secure: shrank to three")

    back_up(kubelet)
    end_orderly_phase(load, "secure: backed up")
    require_same_pods(kubelet, first_pods)

    load.stop_and_read_back()
    for claim_name in ["data-kv-0", "data-kv-1", "data-kv-2"]:
        require(not has_plaintext(kubelet, claim_name), f"{claim_name} has a value in plaintext")


def install(
    kubelet: Kubelet, heading: str, start_order: list[str], further_flags: list[str]
) -> None:
    kubelet.held = set(start_order)

    for command in manual.commands_under(heading):
        if command[:2] == ["helm", "install"]:
            run(*command, *further_flags)
            start_in_order(kubelet, start_order)
        elif command[-2:] == [CTL, "status"]:
            # The pods of a new cluster may be ready before each region has all its replicas.
            wait_until_healthy(kubelet, servers=3)
            manual.execute(kubelet, command)
        else:
            manual.execute(kubelet, command)

    wait_until_healthy(kubelet, servers=3)


def start_in_order(kubelet: Kubelet, pod_names: list[str]) -> None:
    """Starts each server after the one before it has passed its startup probe, even alone."""
    for name in pod_names:
        start_held_pod(kubelet, name)
        time.sleep(DNS_DELAY_SECONDS)

        if name == pod_names[0]:
            require(not kubelet.pods[name].is_ready, f"{name} is ready without a quorum")


def start_held_pod(kubelet: Kubelet, name: str) -> None:
    kubelet.held.remove(name)
    wait_until(f"{name} runs", lambda: name in kubelet.pods)
    wait_until(f"{name} has started", lambda: kubelet.pods[name].has_passed_startup_probe)


def check_host_names(client: ApiClient) -> None:
    for host in [SERVICE, "kv.default", SERVICE_HOST, "kv.default.svc.cluster.local"]:
        status, _ = client.send("GET", "/v1/kv?limit=1", host=host)
        require(status == HTTPStatus.OK, f"the API responds to the name {host} with {status}")

    status, _ = client.send("GET", "/v1/kv?limit=1", host="kv.example.com")
    require(status == HTTPStatus.FORBIDDEN, f"the API responds to another name with {status}")


def roll_back_misspelt_key(kubelet: Kubelet) -> None:
    other_pods = {name: kubelet.pods[name] for name in ["kv-0", "kv-1"]}
    run("helm", "upgrade", "kv", CHART, "--reuse-values", "--set", "config.log.levle=warn")

    def failed_pods() -> list[Pod]:
        return [pod for pod in kubelet.pods.values() if pod.has_failed_to_initialize]

    wait_until("a pod rejects the key", failed_pods)
    [failed_pod] = failed_pods()
    require("log.levle" in failed_pod.sandbox.log.read_text(), "the log does not name the key")

    run("helm", "rollback", "kv")
    wait_until_healthy(kubelet, servers=3)
    require_same_pods(kubelet, other_pods)


def restart_all_at_once(kubelet: Kubelet) -> None:
    """No server then has an address that another one knows."""
    old_pods = kubelet.pods
    run("kubectl", "delete", "pods", *old_pods)

    wait_until_healthy(kubelet, servers=3)
    require_new_pods(kubelet, old_pods)


def split_regions(kubelet: Kubelet) -> None:
    """Gives PD regions to move to new servers. The load passes through them in turn."""
    for number in range(500, 6000, 500):
        key = f"{Load.PREFIX}{number:06}"
        region = json.loads(ctl(kubelet, "region", key, "--json"))
        ctl(kubelet, "split-region", str(region["id"]), key)


def roll(kubelet: Kubelet) -> None:
    old_pods = kubelet.pods
    manual.follow(kubelet, "Upgrading and configuring")

    require_new_pods(kubelet, old_pods)
    wait_until_healthy(kubelet, servers=3)


def evict(kubelet: Kubelet) -> None:
    control_plane = kubelet.control_plane
    evicted_pod = kubelet.pods["kv-0"]

    wait_until("the budget allows an eviction", lambda: control_plane.try_evict("kv-0"))
    require(not control_plane.try_evict("kv-1"), "the budget allows a second eviction")

    wait_until("kv-0 is gone", lambda: kubelet.pods.get("kv-0") is not evicted_pod)
    wait_until_healthy(kubelet, servers=3)


def scale_up(kubelet: Kubelet) -> None:
    manual.follow(kubelet, "Scaling up")
    wait_until_healthy(kubelet, servers=5)

    def each_store_has_replicas() -> bool:
        stores = json.loads(ctl(kubelet, "store", "--json"))
        return len(stores) == 5 and all(store["regions"] > 0 for store in stores)

    # Otherwise the scale-down would have nothing to move.
    wait_until("all five stores have replicas", each_store_has_replicas)

    pods = kubelet.control_plane.items(f"{NAMESPACE_PATH}/pods")
    pods_per_zone = Counter(pod["metadata"]["labels"][ZONE_LABEL] for pod in pods)
    require(sorted(pods_per_zone.values()) == [1, 2, 2], f"the zones have {pods_per_zone}")
    require(len({pod["spec"]["nodeName"] for pod in pods}) == 5, "two servers share a node")


def back_up(kubelet: Kubelet) -> None:
    claims_path = f"{NAMESPACE_PATH}/persistentvolumeclaims"
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    kubelet.control_plane.send("POST", claims_path, {"metadata": {"name": "backups"}, "spec": spec})

    manual.follow(kubelet, "Backups")

    claim = kubelet.control_plane.get(f"{claims_path}/backups")
    verify = ["tikv-ctl", "backup", "verify", str(volumes.directory_of(claim) / "first-backup")]
    require(try_run(*verify).returncode != 0, "the backup can be read without its key")
    report(run(*verify, "--key-file=backup.key").strip())


def ctl(kubelet: Kubelet, *arguments: str) -> str:
    return manual.execute(kubelet, ["kubectl", "exec", "kv-0", "--", CTL, *arguments])


def wait_until_healthy(kubelet: Kubelet, servers: int) -> None:
    """Waits for ready pods, and for `tikv-ctl status`, which would report a second cluster."""

    def all_serve() -> bool:
        pods = kubelet.pods.values()
        ready_pods = [pod for pod in pods if pod.is_ready and not pod.deletion_requested.is_set()]
        backends = kubelet.services.backends(SERVICE)
        return len(pods) == len(ready_pods) == len(backends) == servers

    wait_until(f"{servers} servers are ready", all_serve)
    retry(*kubelet.pods["kv-0"].sandbox.wrap([CTL, "status"], {}))


def end_orderly_phase(load: Load, phase: str) -> None:
    """Ends a phase in which the Service must never have led to a closed port."""
    failures = load.end_phase(phase)
    unexpected = set(failures) - FAILURES_OF_A_BUSY_MACHINE
    require(not unexpected, f"{phase}: writes failed with {unexpected}")


def require_same_pods(kubelet: Kubelet, earlier_pods: dict[str, Pod]) -> None:
    for name, pod in earlier_pods.items():
        is_same = kubelet.pods.get(name) is pod and not pod.deletion_requested.is_set()
        require(is_same, f"{name} was replaced")


def require_new_pods(kubelet: Kubelet, earlier_pods: dict[str, Pod]) -> None:
    for name, pod in earlier_pods.items():
        has_moved = kubelet.pods[name].sandbox.address != pod.sandbox.address
        require(has_moved, f"{name} was not replaced")


def has_plaintext(kubelet: Kubelet, claim_name: str) -> bool:
    """Returns whether any file on a volume has a value of the load."""
    claim = kubelet.control_plane.get(f"{NAMESPACE_PATH}/persistentvolumeclaims/{claim_name}")
    search = try_run("grep", "-r", "-l", Load.VALUE_PREFIX, volumes.directory_of(claim))
    return bool(search.stdout)
