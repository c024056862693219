"""Takes a backup and a log by the chart's Jobs, and restores both into a new cluster."""

import json

import manual
import volumes
from commands import CHART, report, require, run, try_run, wait_until
from control_plane import NAMESPACE_PATH
from kubelet import Kubelet
from load import Load
from release import ctl, found_cluster, uninstall, wait_until_healthy

CLAIMS_PATH = f"{NAMESPACE_PATH}/persistentvolumeclaims"
CLAIM = "backups"


def back_up(kubelet: Kubelet) -> None:
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    kubelet.control_plane.send("POST", CLAIMS_PATH, {"metadata": {"name": CLAIM}, "spec": spec})

    manual.follow(kubelet, "Backups")

    claim = kubelet.control_plane.get(f"{CLAIMS_PATH}/{CLAIM}")
    verify = ["tikv-ctl", "backup", "verify", str(volumes.directory_of(claim) / "first-backup")]
    require(try_run(*verify).returncode != 0, "the backup can be read without its key")
    report(run(*verify, "--key-file=backup.key").strip())


def start_log(kubelet: Kubelet) -> None:
    manual.follow(kubelet, "The log backup")
    wait_until_healthy(kubelet, servers=3)


def wait_for_log(kubelet: Kubelet) -> None:
    """Returns when the log has every write so far."""
    now = int(json.loads(ctl(kubelet, "timestamp", "--json"))["timestamp"])

    def has_caught_up() -> bool:
        status = json.loads(ctl(kubelet, "log", "status", "--json"))
        return int(status["task"]["checkpoint"]) >= now

    wait_until("the log has caught up", has_caught_up)


def replace_cluster(kubelet: Kubelet) -> None:
    """Deletes the cluster and its volumes, and installs an empty one."""
    uninstall(kubelet)
    run("helm", "install", "kv", CHART, "--set", "tls.secretName=kv-tls")
    found_cluster(kubelet)
    wait_until_healthy(kubelet, servers=3)
    ctl(kubelet, "access", "grant", "app", "write")


def restore(kubelet: Kubelet, load: Load, before_backup: dict[str, str]) -> None:
    """Restores the backup into one new cluster, and the log into another."""
    replace_cluster(kubelet)
    manual.follow(kubelet, "Restoring")
    load.read_back(before_backup)

    # The new release needs the claim and the key that the manual has named.
    values = json.loads(run("helm", "get", "values", "kv", "--output=json"))
    from_log = {**values["restore"], "names": ["log"], "toTime": "latest"}

    replace_cluster(kubelet)
    settings = f"restore={json.dumps(from_log)}"
    run("helm", "upgrade", "kv", CHART, "--reuse-values", "--set-json", settings)
    run("kubectl", "create", "job", "restore-log", "--from=cronjob/kv-restore")
    run("kubectl", "wait", "job/restore-log", "--for=condition=complete", "--timeout=1h")
    load.read_back(load.acknowledged())
