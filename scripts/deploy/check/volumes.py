"""Stands in for a storage provisioner, and prepares the volumes of a pod."""

import base64
import os
from pathlib import Path

from commands import CheckFailed
from control_plane import NAMESPACE_PATH, ControlPlane, Object
from sandbox import Sandbox

# Relative to the work directory.
VOLUMES_DIRECTORY = Path("volumes")

# The mode that the kubelet gives a volume for `fsGroup`: the group may write, and is inherited.
WRITABLE_BY_GROUP = 0o2775


def directory_of(claim: Object) -> Path:
    """A claim that is deleted and created again has a new id, and so an empty directory."""
    return (VOLUMES_DIRECTORY / str(claim["metadata"]["uid"])).resolve()


def provision(control_plane: ControlPlane) -> None:
    """Creates a PersistentVolume for each new claim."""
    for claim in control_plane.items(f"{NAMESPACE_PATH}/persistentvolumeclaims"):
        directory = directory_of(claim)
        if directory.exists():
            continue
        directory.mkdir(parents=True)

        metadata = claim["metadata"]
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {field: metadata[field] for field in ("namespace", "name", "uid")},
            "hostPath": {"path": str(directory)},
        }
        volume = {"metadata": {"name": f"volume-{metadata['uid']}"}, "spec": spec}
        control_plane.send("POST", "/api/v1/persistentvolumes", volume)


def prepare_all(control_plane: ControlPlane, pod: Object, sandbox: Sandbox) -> dict[str, Path]:
    """Returns the directory of each of the pod's volumes, by name."""
    group = pod["spec"]["securityContext"].get("fsGroup", 0)
    directories = {}

    for volume in pod["spec"].get("volumes", []):
        directory = sandbox.directory / "volumes" / volume["name"]
        directory.mkdir(parents=True)

        if source := volume.get("downwardAPI"):
            files = {item["path"]: annotation_of(pod, item).encode() for item in source["items"]}
            write_files(directory, files, source["defaultMode"], group)

        elif source := volume.get("secret"):
            entries = control_plane.get(f"{NAMESPACE_PATH}/secrets/{source['secretName']}")["data"]
            files = {name: base64.b64decode(text) for name, text in entries.items()}
            write_files(directory, files, source["defaultMode"], group)

        elif source := volume.get("persistentVolumeClaim"):
            claim_path = f"{NAMESPACE_PATH}/persistentvolumeclaims/{source['claimName']}"
            directory = directory_of(control_plane.get(claim_path))
            set_access(directory, WRITABLE_BY_GROUP, group)

        elif "emptyDir" in volume:
            set_access(directory, WRITABLE_BY_GROUP, group)

        else:
            raise CheckFailed(f"the check cannot mount {volume}")

        directories[volume["name"]] = directory

    return directories


def annotation_of(pod: Object, item: Object) -> str:
    field_path = item["fieldRef"]["fieldPath"]
    name = field_path.removeprefix("metadata.annotations['").removesuffix("']")
    return str(pod["metadata"]["annotations"][name])


def write_files(directory: Path, files: dict[str, bytes], mode: int, group: int) -> None:
    for name, content in files.items():
        (directory / name).write_bytes(content)
        set_access(directory / name, mode, group)


def set_access(path: Path, mode: int, group: int) -> None:
    os.chown(path, 0, group)
    path.chmod(mode)
