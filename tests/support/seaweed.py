"""SeaweedFS, a store that checks signatures and checksums. `weed` must be on PATH."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import boto3  # type: ignore[import-untyped]
from botocore.config import Config  # type: ignore[import-untyped]
from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-untyped]

from support.ports import free_ports
from support.waiting import wait_until

KEY, SECRET, BUCKET = "test-key", "test-secret", "fleets"
# Workers and commands get this environment, so that they have no credentials and look for none.
WITHOUT_CREDENTIALS = {
    **{name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "BONFIRE_"))},
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://127.0.0.1:1",
    "AWS_METADATA_ENDPOINT": "http://127.0.0.1:1",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}


def with_credentials(port: int) -> dict[str, str]:
    keys = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": "us-east-1"}
    return {**WITHOUT_CREDENTIALS, **keys, "AWS_ENDPOINT": f"http://127.0.0.1:{port}"}


def client(port: int) -> "boto3.Client":
    keys = {"aws_access_key_id": KEY, "aws_secret_access_key": SECRET, "region_name": "us-east-1"}
    config = Config(retries={"max_attempts": 0}, request_checksum_calculation="when_required")
    return boto3.client("s3", endpoint_url=f"http://127.0.0.1:{port}", config=config, **keys)


@contextmanager
def seaweed(folder: Path) -> Iterator[int]:
    """Runs until the end of the block, with one bucket. Gives its port."""
    identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ports = dict(zip(["master", "volume", "filer", "s3"], free_ports(4), strict=True))
    command = ["weed", "server", "-ip=127.0.0.1", "-dir=.", "-master.telemetry=false", "-volume.max=100"]
    command += ["-master.volumeSizeLimitMB=1024", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
    command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
    for name, port in ports.items():
        command += [f"-{name}.port={port}", f"-{name}.port.grpc={port + 1}"]
    log = folder / "seaweed.log"
    store = client(ports["s3"])

    def accepts_writes() -> bool:
        try:
            if not store.list_buckets()["Buckets"]:
                store.create_bucket(Bucket=BUCKET)
            # After its start, one of the first writes takes some 20 seconds.
            for number in range(5):
                store.put_object(Bucket=BUCKET, Key=f"ready/{number}", Body=b"ready")
        except (BotoCoreError, ClientError):
            return False
        return True

    with log.open("w") as output, subprocess.Popen(command, cwd=folder, stdout=output, stderr=output) as server:
        try:
            wait_until(accepts_writes, 120, process=server, details=log.read_text)
            yield ports["s3"]
        finally:
            server.kill()
