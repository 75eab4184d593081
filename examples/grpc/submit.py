"""Submits a spec over gRPC, and watches the sweep until it no longer runs. See README.md."""

import argparse
import json
import os
import secrets
import sys
from pathlib import Path

import bonfire_pb2
import bonfire_pb2_grpc
import grpc


def connect(address: str, authority: Path | None) -> grpc.Channel:
    if authority is None:
        return grpc.insecure_channel(address)
    return grpc.secure_channel(
        address, grpc.ssl_channel_credentials(authority.read_bytes())
    )


def submit_and_watch(channel: grpc.Channel, token: str, spec: str) -> bool:
    """Returns whether the sweep has completed."""
    control = bonfire_pb2_grpc.ControlStub(channel)
    metadata = [("authorization", f"Bearer {token}")]

    # With the same number, the call can be repeated without creating a second sweep.
    request = bonfire_pb2.SubmitRequest(request=secrets.randbits(64), spec_json=spec)
    reply = control.Submit(request, metadata=metadata, timeout=60)
    for warning in reply.warnings:
        print(f"warning: {warning}", file=sys.stderr)

    summary = bonfire_pb2.GetRequest(path=f"/v1/sweeps/{reply.name}/summary")
    for document in control.Watch(summary, metadata=metadata):
        sweep = json.loads(document.json)
        print(
            sweep["sweep"], sweep["state"], json.dumps(sweep["counts"]), file=sys.stderr
        )
        if sweep["state"] != "running":
            print(json.dumps(sweep["best"]))
            return bool(sweep["state"] == "completed")
    sys.exit(
        f"the coordinator has stopped; {reply.name} goes on when the coordinator is back"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("spec", type=Path, help="a spec in YAML or JSON")
    parser.add_argument(
        "--ca", type=Path, help="for an encrypted fleet: the file from bonfire fleet ca"
    )
    arguments = parser.parse_args()

    token = Path(os.environ["BONFIRE_TOKEN_FILE"]).read_text().strip()
    with connect(os.environ["BONFIRE_COORDINATOR"], arguments.ca) as channel:
        try:
            has_completed = submit_and_watch(channel, token, arguments.spec.read_text())
        except grpc.RpcError as error:
            sys.exit(f"{error.code().name}: {error.details()}")
    sys.exit(0 if has_completed else 1)


if __name__ == "__main__":
    main()
