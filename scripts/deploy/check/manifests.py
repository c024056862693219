"""Validates what the chart renders with the API server, and that it rejects wrong values."""

import itertools
import json
from pathlib import Path

from commands import CHART, report, require, run, try_run

INSECURE = "insecure=true"

TLS = [INSECURE, "tls.secretName=tls"]
ENCRYPTION = ["", "encryption.secretName=keys,encryption.previousMasterKey=old.key"]
BACKUP = [
    "",
    "backup.schedule=@daily,backup.claimName=backups,backup.keySecretName=key",
    "backup.schedule=@daily,backup.url=s3://b/p?region=r,backup.credentialsSecretName=s3,"
    "backup.keySecretName=key,allowedStorage={s3://b/p}",
]

# The values that take a branch of a template which the combinations above do not.
OTHER_VALUES = [
    INSECURE,
    "allowedStorage={s3://b}",
    "api.allowedHosts={kv.example.com}",
    "api.serviceAnnotations.example=a",
    "api.serviceType=LoadBalancer",
    "backup.claimName=backups",
    "backup.extraArgs={--rate-limit=50MiB}",
    "backup.schedule=@daily",
    "config.gc.batch-keys=256",
    "config.security.encryption.allow-plaintext-data=true",
    "config.security.encryption.data-encryption-method=plaintext",
    "encryption.masterKey=next.key",
    "encryption.secretName=keys",
    "config.log.level=null",
    "enabled=true",
    "extraEnv[0].name=TZ,extraEnv[0].value=UTC",
    "extraVolumes[0].name=extra,extraVolumes[0].configMap.name=extra",
    "extraVolumeMounts[0].name=extra,extraVolumeMounts[0].mountPath=/extra",
    "image.pullSecrets={registry}",
    "ipFamily=IPv6",
    "jobs.nodeSelector.disk=hdd,jobs.tolerations[0].operator=Exists",
    "labels.team=storage",
    "logBackup.name=log,logBackup.url=s3://b,logBackup.credentialsSecretName=s3",
    "networkPolicy.enabled=true",
    "networkPolicy.clients[0].podSelector.matchLabels.app=shop",
    "networkPolicy.monitors[0].namespaceSelector.matchLabels.name=monitoring",
    "nodeSelector.disk=ssd",
    "podAnnotations.example=a",
    "priorityClassName=databases",
    "restore.names={monday,tuesday},restore.url=s3://b?region=r",
    "serviceAccountName=kv",
    "spread.nodes=preferred",
    "spread.zoneLabels=true",
    "spread.zones=required",
    "storage.className=local",
    "tolerations[0].operator=Exists",
    "updateStrategy.partition=2",
    "user.assignedByCluster=true",
]

# The name of a label may have dots. It cannot be combined with `spread.zoneLabels`.
STORE_LABEL = rf"{INSECURE},config.server.labels.example\.com/rack=r1"

# The chart itself allows the servers to write to this claim.
LOG_ON_CLAIM = f"{INSECURE},logBackup.name=log,logBackup.claimName=backups"

# Wrong values, and a part of the error for each. They override `INSECURE`.
REJECTED = {
    "replica=5": "replica",
    "replicas=2": "replicas",
    "tls.secret=tls": "secret",
    "spread.zones=always": "zones",
    "insecure=false": "set tls.secretName",
    "tls.secretName=tls": "insecure has no effect",
    "insecure=false,tls.secretName=tls,api.allowedHosts={kv.example.com}": "no effect with TLS",
    "logBackup.name=log,logBackup.url=s3://b": "allowedStorage",
    "encryption.secretName=keys,backup.schedule=@daily,backup.claimName=c": "in plain text",
    "encryption.masterKey=next.key": "no effect without encryption.secretName",
    "backup.claimName=backups": "no effect without backup.schedule",
    "backup.schedule=@daily": "exactly one of",
    "backup.schedule=@daily,backup.claimName=backups,backup.url=s3://b": "exactly one of",
    "backup.schedule=@daily,backup.url=/backups": "url",
    "backup.schedule=@daily,backup.claimName=c,backup.credentialsSecretName=s3": "no effect",
    "logBackup.claimName=backups": "no effect without logBackup.name",
    "logBackup.name=log": "exactly one of",
    "restore.toTime=latest": "no effect without restore.names",
    "networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8": "no effect without networkPolicy.enabled",
    "networkPolicy.enabled=true,podMonitor.enabled=true": "admits Prometheus",
    "podMonitor.labels.release=prometheus": "no effect without podMonitor.enabled",
    "updateStrategy.type=OnDelete,updateStrategy.partition=1": "no effect with OnDelete",
    r"labels.app\.kubernetes\.io/name=kv": "set by the chart",
    "enabled=false": "parent chart",
    "config.storage.data-dir=/data": "set by the chart",
    "config.pd.embedded.force-new-cluster=true": "would split the cluster",
    "spread.zoneLabels=true,config.server.labels.rack=r1": "set by the chart",
}


def check() -> None:
    combinations = itertools.product(TLS, ENCRYPTION, BACKUP)
    accepted = [",".join(filter(None, combination)) for combination in combinations]
    accepted += [",".join(OTHER_VALUES), STORE_LABEL, LOG_ON_CLAIM]

    for values in accepted:
        run("helm", "lint", "--strict", CHART, "--set", values)
        rendered = run("helm", "template", "kv", CHART, "--set", values)

        # A violation of the Pod Security Standard in a pod template is only a warning.
        strict = ["--validate=strict", "--warnings-as-errors"]
        run("kubectl", "create", "--dry-run=server", *strict, "--filename=-", stdin=rendered)

        check_server_config(values)

    for values, expected_error in REJECTED.items():
        result = try_run("helm", "template", "kv", CHART, "--set", INSECURE, "--set", values)
        require(result.returncode != 0, f"the chart accepts {values}")
        require(expected_error in result.stderr, f"{values} fails otherwise: {result.stderr}")

    check_notes()
    check_pod_monitor()

    report(f"manifests: {len(accepted)} sets of values are valid, {len(REJECTED)} are rejected")


def check_notes() -> None:
    exposed = "api.serviceType=LoadBalancer"
    expected_warnings = {
        INSECURE: False,
        f"{exposed},{INSECURE}": True,
        f"{exposed},tls.secretName=tls": False,
    }

    for values, is_expected in expected_warnings.items():
        notes = run("helm", "install", "kv", CHART, "--dry-run=client", "--set", values)
        require(("WARNING" in notes) == is_expected, f"wrong warnings with {values}")


def check_pod_monitor() -> None:
    """The API server does not know this kind, so only what the alert rules rely on is checked."""
    values = "podMonitor.enabled=true,podMonitor.labels.release=prometheus,tls.secretName=tls"
    only_monitor = "--show-only=templates/pod-monitor.yaml"
    rendered = run("helm", "template", "kv", CHART, "--set", values, only_monitor)

    to_json = ["kubectl", "annotate", "--local", "--output=json", "--filename=-", "checked=true"]
    monitor = json.loads(run(*to_json, stdin=rendered))
    require(monitor["metadata"]["labels"]["release"] == "prometheus", "a label is missing")

    [endpoint] = monitor["spec"]["podMetricsEndpoints"]
    labels = {rule["targetLabel"]: rule.get("replacement") for rule in endpoint["relabelings"]}
    require(labels["job"] == "tikv", f"the PodMonitor sets the labels {labels}")
    require(labels["cluster"] == "default/kv", f"the PodMonitor sets the labels {labels}")
    require(endpoint["scheme"] == "https", "the PodMonitor does not use TLS")


def check_server_config(values: str) -> None:
    """Requires that the server knows every key of the rendered configuration file."""
    only_servers = "--show-only=templates/statefulset.yaml"
    rendered = run("helm", "template", "kv", CHART, "--set", values, only_servers)

    to_json = ["kubectl", "create", "--dry-run=client", "--output=json", "--filename=-"]
    pod = json.loads(run(*to_json, stdin=rendered))["spec"]["template"]
    Path("tikv.toml").write_text(pod["metadata"]["annotations"]["files/tikv.toml"])

    result = try_run("tikv-server", "--config=tikv.toml", "--config-check")
    require(result.returncode == 0 and not result.stderr, f"with {values}: {result.stderr}")
