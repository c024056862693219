"""Validates what the chart renders with the API server, and that it rejects wrong values."""

import itertools
import json
from pathlib import Path

from commands import CHART, report, require, run, try_run

TLS = ["", "tls.secretName=tls"]
ENCRYPTION = ["", "encryption.secretName=keys,encryption.previousMasterKey=old.key"]
BACKUP = [
    "",
    "backup.schedule=@daily,backup.claimName=backups,backup.keySecretName=key",
    "backup.schedule=@daily,backup.url=s3://b/p?region=r,backup.credentialsSecretName=s3",
]

# The values that take a branch of a template which the combinations above do not.
OTHER_VALUES = [
    "api.allowedHosts={kv.example.com}",
    "api.serviceAnnotations.example=a",
    "api.serviceType=LoadBalancer",
    "backup.claimName=backups",
    "backup.extraArgs={--rate-limit=50MiB}",
    "backup.schedule=@daily",
    "config.gc.batch-keys=256",
    "config.security.encryption.data-encryption-method=plaintext",
    "encryption.masterKey=next.key",
    "encryption.secretName=keys",
    "image.pullSecrets={registry}",
    "nodeSelector.disk=ssd",
    "podAnnotations.example=a",
    "serviceAccountName=kv",
    "spread.nodes=preferred",
    "spread.zoneLabels=true",
    "spread.zones=required",
    "storage.className=local",
    "tolerations[0].operator=Exists",
]

# Wrong values, and a part of the error for each.
REJECTED = {
    "replica=5": "replica",
    "replicas=2": "replicas",
    "tls.secret=tls": "secret",
    "spread.zones=always": "zones",
    "tls.secretName=tls,api.allowedHosts={kv.example.com}": "no effect with TLS",
    "encryption.masterKey=next.key": "no effect without encryption.secretName",
    "backup.claimName=backups": "no effect without backup.schedule",
    "backup.schedule=@daily": "exactly one of",
    "backup.schedule=@daily,backup.claimName=backups,backup.url=s3://b": "exactly one of",
    "backup.schedule=@daily,backup.url=/backups": "url",
    "backup.schedule=@daily,backup.claimName=c,backup.credentialsSecretName=s3": "no effect",
    "config.storage.data-dir=/data": "set by the chart",
    "spread.zoneLabels=true,config.server.labels.rack=r1": "set by the chart",
}


def check() -> None:
    combinations = itertools.product(TLS, ENCRYPTION, BACKUP)
    accepted = [",".join(filter(None, combination)) for combination in combinations]
    accepted.append(",".join(OTHER_VALUES))

    for values in accepted:
        run("helm", "lint", "--strict", CHART, "--set", values)
        rendered = run("helm", "template", "kv", CHART, "--set", values)

        # A violation of the Pod Security Standard in a pod template is only a warning.
        strict = ["--validate=strict", "--warnings-as-errors"]
        run("kubectl", "create", "--dry-run=server", *strict, "--filename=-", stdin=rendered)

        check_server_config(values)

    for values, expected_error in REJECTED.items():
        result = try_run("helm", "template", "kv", CHART, "--set", values)
        require(result.returncode != 0, f"the chart accepts {values}")
        require(expected_error in result.stderr, f"{values} fails otherwise: {result.stderr}")

    report(f"manifests: {len(accepted)} sets of values are valid, {len(REJECTED)} are rejected")


def check_server_config(values: str) -> None:
    """Requires that the server knows every key of the rendered configuration file."""
    only_config_map = "--show-only=templates/configmap.yaml"
    rendered = run("helm", "template", "kv", CHART, "--set", values, only_config_map)

    to_json = ["kubectl", "create", "--dry-run=client", "--output=json", "--filename=-"]
    config_map = json.loads(run(*to_json, stdin=rendered))
    Path("tikv.toml").write_text(config_map["data"]["tikv.toml"])

    result = try_run("tikv-server", "--config=tikv.toml", "--config-check")
    require(result.returncode == 0 and not result.stderr, f"with {values}: {result.stderr}")
