"""A real Ceph in memory, on loopback: a monitor, a storage daemon and the gateway for S3. `radosgw` must be on PATH."""

import os
import shutil
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-untyped]

from support.ports import free_ports
from support.seaweed import BUCKET, KEY, SECRET, client
from support.waiting import wait_until


def settings(folder: Path, libraries: Path, monitor: str, port: int) -> dict[str, object]:
    plugins = next(libraries.glob("*/ceph/erasure-code"))
    return {
        "fsid": uuid.uuid4(),
        "mon_host": monitor,
        "public_addr": "127.0.0.1",
        "cluster_addr": "127.0.0.1",
        "rgw_frontends": f"beast endpoint=127.0.0.1:{port}",
        "rgw_enable_apis": "s3",
        "rgw_thread_pool_size": 32,
        **{f"auth_{part}_required": "none" for part in ("cluster", "service", "client")},
        "ms_mon_client_mode": "crc",  # encryption needs authentication
        # Everything stays in the folder, and the packages may be anywhere.
        **{f"{daemon}_data": folder / daemon for daemon in ("mon", "osd", "rgw")},
        "run_dir": folder,
        "crash_dir": folder,
        "admin_socket": '""',
        "log_file": folder / "$name.log",
        "mon_cluster_log_file": folder / "cluster.log",
        "plugin_dir": plugins.parent,
        "erasure_code_dir": plugins,
        "osd_class_dir": next(libraries.glob("*/rados-classes")),
        # A single copy of each object, however full the disk is.
        "osd_pool_default_size": 1,
        "osd_pool_default_pg_num": 1,
        "osd_crush_chooseleaf_type": 0,
        "mon_data_avail_crit": 0,
        "osd_objectstore": "memstore",
        "memstore_device_bytes": 4 << 30,
        # By default, deleted objects take space for hours.
        "rgw_gc_obj_min_wait": 10,
        "rgw_gc_processor_period": 10,
    }


@contextmanager
def ceph(folder: Path) -> Iterator[int]:
    """Runs until the end of the block, with one bucket. Gives its port."""
    gateway = shutil.which("radosgw")
    assert gateway, "radosgw is not on PATH"
    usr = Path(gateway).parent.parent
    monitor_port, port = free_ports(2)
    monitor = f"v2:127.0.0.1:{monitor_port}"
    config = settings(folder, usr / "lib", monitor, port)
    (folder / "ceph.conf").write_text("[global]\n" + "".join(f"{key} = {value}\n" for key, value in config.items()))
    for daemon in ("mon", "osd", "rgw"):
        (folder / daemon).mkdir()
    libraries = [usr / "lib", *usr.glob("lib/*-linux-gnu"), *usr.glob("lib/*/ceph"), *usr.glob("../lib/*-linux-gnu")]
    environment = {
        "PATH": f"{usr / 'bin'}:{os.defpath}",
        "HOME": str(folder),
        "CEPH_CONF": str(folder / "ceph.conf"),
        "LD_LIBRARY_PATH": ":".join(map(str, libraries)),
        "PYTHONPATH": str(usr / "lib/python3/dist-packages"),
    }
    log, store = folder / "output.log", client(port)

    def has_bucket() -> bool:
        try:
            store.create_bucket(Bucket=BUCKET)
        except (BotoCoreError, ClientError):
            return False
        return True

    with log.open("w") as output, ExitStack() as daemons:

        def start(*command: str) -> "subprocess.Popen[bytes]":
            process = subprocess.Popen(command, cwd=folder, env=environment, stdout=output, stderr=output)
            daemons.enter_context(process)
            daemons.callback(process.kill)
            return process

        def run(*command: str) -> None:
            assert start(*command).wait(300) == 0, log.read_text()

        run("monmaptool", "--create", "--fsid", str(config["fsid"]), "--addv", "a", f"[{monitor}]", "monitors")
        run("ceph-mon", "--id", "a", "--mkfs", "--monmap", "monitors")
        start("ceph-mon", "--id", "a", "--foreground", "--public-addr", monitor)
        run("ceph", "osd", "create")
        run("ceph-osd", "--id", "0", "--mkfs")
        start("ceph-osd", "--id", "0", "--foreground")
        run(
            "radosgw-admin",
            "user",
            "create",
            "--uid=test",
            "--display-name=test",
            "--access-key",
            KEY,
            "--secret",
            SECRET,
        )
        wait_until(has_bucket, 300, process=start("radosgw", "--foreground"), details=log.read_text)
        yield port
