"""Operates a release by the manual, under load, and checks that it loses no acknowledged write."""

import json
import ssl
from collections import Counter
from http import HTTPStatus

import backups
import manual
import podman
import scale_down
import volumes
from commands import CHART, report, require, run, try_run, wait_until
from control_plane import NAMESPACE_PATH
from kubelet import ZONE_LABEL, Kubelet
from load import SERVICE, SERVICE_HOST, ApiClient, Load
from pod import Pod
from release import (
    CTL,
    ctl,
    end_orderly_phase,
    install,
    require_new_pods,
    require_same_pods,
    server_pods,
    uninstall,
    wait_until_healthy,
)
from sandbox import IpFamily

# The chart's defaults.
USER_ID = 10001
MEMORY_LIMIT_BYTES = 4 << 30

# The exit code of `tikv-ctl status`.
EXIT_CLUSTER_IS_DOWN = 5

SERVERS = "app.kubernetes.io/component=server"


def check_plain(kubelet: Kubelet) -> None:
    """Without TLS: the names of the API, a misspelt key, and outages of all servers."""
    install(kubelet, "Installing", start_order=["kv-1", "kv-2", "kv-0"], further_flags=[])
    client = ApiClient(kubelet.services)
    load = Load(client)
    end_orderly_phase(load, "plain: installed")

    check_containers(kubelet)
    check_host_names(client)
    require(has_plaintext(kubelet, "data-kv-0"), "the search for plaintext finds none")

    roll_back_misspelt_key(kubelet)
    end_orderly_phase(load, "plain: rolled back a misspelt key")

    restart_all_at_once(kubelet)
    load.end_phase("plain: restarted all servers at once")

    load.stop_and_read_back()

    lose_all_volumes(kubelet)
    run("helm", "rollback", "kv", "1")
    require_no_cluster(kubelet)
    report("plain: servers without any data found no second cluster")

    scale_down.check_without_pd(kubelet)
    report("plain: without PD, the chart scales up but not down")
    uninstall(kubelet)


def check_ipv6(kubelet: Kubelet) -> None:
    """Pods without an IPv4 address."""
    kubelet.ip_family = IpFamily.V6
    install(kubelet, "Installing", start_order=[], further_flags=["--set", "ipFamily=IPv6"])

    load = Load(ApiClient(kubelet.services))
    end_orderly_phase(load, "ipv6: installed")

    load.stop_and_read_back()
    uninstall(kubelet)
    kubelet.ip_family = IpFamily.V4


def check_secure(kubelet: Kubelet) -> None:
    """TLS, the master key and zones: an update, an eviction, scaling, a lost volume and backups."""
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

    first_pods = server_pods(kubelet)
    scale_up(kubelet)
    require_same_pods(kubelet, first_pods)
    end_orderly_phase(load, "secure: grew to five")

    replace_volume(kubelet)
    end_orderly_phase(load, "secure: replaced a volume")

    scale_down.check_with_live_stores(kubelet)
    end_orderly_phase(load, "secure: refused to remove stores with replicas")

    first_pods = {name: kubelet.pods[name] for name in first_pods}
    manual.follow(kubelet, "Scaling down")
    wait_until_healthy(kubelet, servers=3)
    end_orderly_phase(load, "secure: shrank to three")

    before_backup = load.acknowledged()
    backups.back_up(kubelet)
    end_orderly_phase(load, "secure: backed up")
    require_same_pods(kubelet, first_pods)

    backups.start_log(kubelet)
    end_orderly_phase(load, "secure: started the log")

    load.stop_and_read_back()
    for claim_name in ["data-kv-0", "data-kv-1", "data-kv-2"]:
        require(not has_plaintext(kubelet, claim_name), f"{claim_name} has a value in plaintext")

    backups.wait_for_log(kubelet)
    backups.restore(kubelet, load, before_backup)
    report("secure: restored the backup and the log into a new cluster")
    uninstall(kubelet)


BY_NAME = {"plain": check_plain, "ipv6": check_ipv6, "secure": check_secure}


def check_containers(kubelet: Kubelet) -> None:
    for pod in server_pods(kubelet).values():
        podman.require_confinement(pod.container_name, USER_ID, MEMORY_LIMIT_BYTES)

    # A profile needs a temporary file.
    profile = "http://127.0.0.1:20180/debug/pprof/profile?seconds=1"
    run(*kubelet.pods["kv-0"].exec_command(["curl", "--fail", "--output", "/dev/null", profile]))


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
    require("log.levle" in failed_pod.log.read_text(), "the log does not name the key")

    run("helm", "rollback", "kv")
    wait_until_healthy(kubelet, servers=3)
    require_same_pods(kubelet, other_pods)


def restart_all_at_once(kubelet: Kubelet) -> None:
    """No server then has an address that another one knows."""
    old_pods = server_pods(kubelet)
    run("kubectl", "delete", "pods", *old_pods)

    wait_until_healthy(kubelet, servers=3)
    require_new_pods(kubelet, old_pods)


def lose_all_volumes(kubelet: Kubelet) -> None:
    old_pods = server_pods(kubelet)
    run("kubectl", "delete", "pvc", "--wait=false", *(f"data-{name}" for name in old_pods))
    run("kubectl", "delete", "pods", *old_pods)

    def waits_for_init(name: str) -> bool:
        pod = kubelet.pods.get(name)
        if pod is None or pod is old_pods[name] or not pod.log.exists():
            return False

        # A server that reaches all others logs this only after the time that a founding takes.
        lines = pod.log.read_text().splitlines()
        return any("run: tikv-ctl init" in line and 'missing="[]"' in line for line in lines)

    wait_until("all servers wait for init", lambda: all(map(waits_for_init, old_pods)))
    require(not kubelet.services.backends(SERVICE), "the Service leads to an empty server")


def require_no_cluster(kubelet: Kubelet) -> None:
    for pod in server_pods(kubelet).values():
        status = try_run(*pod.exec_command([CTL, "status"]))
        require(status.returncode == EXIT_CLUSTER_IS_DOWN, f"{pod.name} reports {status.stdout}")


def split_regions(kubelet: Kubelet) -> None:
    """Gives PD regions to move to new servers. The load passes through them in turn."""
    for number in range(500, 6000, 500):
        key = f"{Load.PREFIX}{number:06}"
        region = json.loads(ctl(kubelet, "region", key, "--json"))
        ctl(kubelet, "split-region", str(region["id"]), key)


def roll(kubelet: Kubelet) -> None:
    old_pods = server_pods(kubelet)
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

    pods = kubelet.control_plane.items(f"{NAMESPACE_PATH}/pods?labelSelector={SERVERS}")
    pods_per_zone = Counter(pod["metadata"]["labels"][ZONE_LABEL] for pod in pods)
    require(sorted(pods_per_zone.values()) == [1, 2, 2], f"the zones have {pods_per_zone}")
    require(len({pod["spec"]["nodeName"] for pod in pods}) == 5, "two servers share a node")


def replace_volume(kubelet: Kubelet) -> None:
    claim_path = f"{NAMESPACE_PATH}/persistentvolumeclaims/data-kv-1"
    lost_claim = kubelet.control_plane.get(claim_path)

    # The new server exits until the old store is declared destroyed.
    kubelet.restartable = {"kv-1"}
    manual.follow(kubelet, "Replacing a lost volume")
    wait_until_healthy(kubelet, servers=5)
    kubelet.restartable = set()

    new_claim = kubelet.control_plane.get(claim_path)
    require(new_claim["metadata"]["uid"] != lost_claim["metadata"]["uid"], "the volume was kept")


def has_plaintext(kubelet: Kubelet, claim_name: str) -> bool:
    """Returns whether any file on a volume has a value of the load."""
    claim = kubelet.control_plane.get(f"{NAMESPACE_PATH}/persistentvolumeclaims/{claim_name}")
    search = try_run("grep", "-r", "-l", Load.VALUE_PREFIX, volumes.directory_of(claim))
    return bool(search.stdout)
