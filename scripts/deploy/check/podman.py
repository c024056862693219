"""A private Podman, whose images, containers and volumes are all in the work directory."""

import os
import resource
from pathlib import Path

from commands import require, run, try_run

# The name under which the chart and the Compose file look for the image.
IMAGE = "tikv-server:0.2.0"

# Relative to the work directory.
IMAGE_ARCHIVE = Path("image.tar")
DIRECTORY = Path("podman")
VOLUMES_DIRECTORY = DIRECTORY / "storage/volumes"

SECCOMP_FILTER_MODE = "2"
NO_CAPABILITIES = "0000000000000000"

# The memory limit of a container under cgroup v2, and under v1.
MEMORY_LIMIT_FILES = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"]


def set_up() -> None:
    """Configures Podman for this process and its children, and loads the image."""
    DIRECTORY.mkdir()
    directory = DIRECTORY.resolve()
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)

    # The check's namespaces have no systemd. Debian 12's crun fails on a machine with both versions
    # of cgroups. Podman's default limits may exceed what this process can grant.
    engine_settings = directory / "containers.conf"
    engine_settings.write_text(f"""
        [containers]
        default_ulimits = ["nofile={open_files_max}:{open_files_max}", "nproc=4096:4096"]
        log_driver = "k8s-file"

        [engine]
        cgroup_manager = "cgroupfs"
        events_logger = "file"
        lock_type = "file"
        runtime = "runc"

        [network]
        network_backend = "netavark"
        network_config_dir = "{directory}/networks"
    """)

    storage_settings = directory / "storage.conf"
    storage_settings.write_text(f"""
        [storage]
        driver = "overlay"
        graphroot = "{directory}/storage"
        runroot = "/run/containers/storage"
    """)

    os.environ["CONTAINERS_CONF"] = str(engine_settings)
    os.environ["CONTAINERS_STORAGE_CONF"] = str(storage_settings)

    image_id = run("podman", "pull", "--quiet", f"docker-archive:{IMAGE_ARCHIVE}").strip()
    run("podman", "tag", image_id, IMAGE)
    IMAGE_ARCHIVE.unlink()


def remove_containers() -> None:
    """Frees the cgroups of the containers, which would outlive the check's namespaces."""
    # Without these settings, the command would reach the machine's own containers.
    if "CONTAINERS_STORAGE_CONF" in os.environ:
        try_run("podman", "rm", "--all", "--force", "--time=0")


def require_confinement(container: str, user_id: int, memory_bytes: int) -> None:
    """Requires that the kernel, and not just the specification, confines the container's server."""
    inside = ["podman", "exec", container]

    lines = run(*inside, "cat", "/proc/1/status").splitlines()
    status = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    expected = {
        "Name": "tikv-server",
        "Uid": "\t".join([str(user_id)] * 4),
        "CapBnd": NO_CAPABILITIES,
        "NoNewPrivs": "1",
        "Seccomp": SECCOMP_FILTER_MODE,
    }
    for name, value in expected.items():
        require(status[name] == value, f"{container} runs with {name} {status[name]}")

    root_options = run(*inside, "findmnt", "--noheadings", "--output=VFS-OPTIONS", "/")
    require(root_options.startswith("ro,"), f"the root of {container} is writable")

    limit = try_run(*inside, "cat", *MEMORY_LIMIT_FILES).stdout.strip()
    require(limit == str(memory_bytes), f"{container} has a memory limit of {limit}")
