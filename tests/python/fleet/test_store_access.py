"""Stores with other clocks, with credentials that cannot sign, and out of the workers' reach."""

import base64
import json
import random
import re
import sys
import time
from datetime import UTC, datetime, timedelta
from urllib.parse import parse_qsl, urlsplit

import pytest
from azure.storage.blob import BlobServiceClient, generate_container_sas

from support.network import certificates, web_server
from support.seaweed import BUCKET, WITHOUT_CREDENTIALS
from support.stores import AZURE_KEY, StoreFleet, azurite, moto

pytestmark = pytest.mark.slow

DENIED = b"<Error><Code>AccessDenied</Code></Error>"
PASSES = "pass through the coordinator"
PROGRAM = (
    "import bonfire; open('state', 'w').write('saved'); bonfire.log(epoch=1, loss=1); bonfire.save('state', epoch=1)"
)


@pytest.fixture(scope="module")
def store_port():
    with moto() as port:
        yield port


@pytest.fixture
def fleet(tmp_path, store_port):
    running = StoreFleet(tmp_path, store_port)
    yield running
    running.close()


def log(fleet, name):
    return (fleet.folder / f"{name}.log").read_text()


def add_and_export(fleet, environment=None):
    # More than a MiB, because a command sends smaller blobs to the coordinator before it knows of the store.
    chance = random.Random(1)
    rows = ["note", *(f"n{chance.randbytes(1000).hex()}" for _ in range(1500))]
    (fleet.folder / "orders.csv").write_text("\n".join(rows))
    place = ["--coordinator", fleet.address, "--token", fleet.token] if environment else []
    fleet.run("dataset", "add", "orders.csv", *place, environment=environment)
    fleet.run("dataset", "export", "orders", "out.csv", *place, environment=environment)
    assert (fleet.folder / "out.csv").read_text().splitlines() == rows


def signed_query(fleet):
    signed = fleet.request(
        "POST", f"/v1/blobs/{'0' * 64}/pieces?bytes=5&upload=1&index=0", None, {"piece-md5": "a" * 24}
    )
    assert signed.status == 202, fleet.logs()
    return dict(parse_qsl(urlsplit(signed.getheader("location")).query))


def test_workers_and_commands_that_cannot_reach_the_store(fleet):
    fleet.coordinator()
    assert int(signed_query(fleet)["X-Amz-Expires"]) >= 20 * 60

    def hang_up(request):
        request.close_connection = request.is_signed
        return request.is_signed

    fleet.proxy.fault = hang_up
    fleet.worker()
    (fleet.folder / "train.py").write_text(PROGRAM)
    spec = {
        "kind": "sweep",
        "version": 1,
        "name": "saves",
        "command": [sys.executable, "train.py"],
        "files": ["train.py"],
    }
    (fleet.folder / "saves.yaml").write_text(json.dumps(spec))
    fleet.run("run", "saves.yaml")
    fleet.run("checkpoint", "export", "last/0", "exported")
    assert (fleet.folder / "exported").read_text() == "saved"

    # A policy that only lets the coordinator's network in, and a blob of several pieces.
    fleet.proxy.fault = lambda request: request.is_signed and request.respond(403, DENIED)
    content = random.Random(1).randbytes(17 << 20)
    (fleet.folder / "artifact").write_bytes(content)
    fleet.run("trial", "artifact", "add", "last/0", "artifact")
    fleet.run("trial", "artifact", "get", "last/0", "artifact", "copy")
    assert (fleet.folder / "copy").read_bytes() == content
    assert [log(fleet, name).count(PASSES) for name in ("coordinator", "worker")] == [1, 1]
    assert "wait for the store" not in fleet.logs() and "X-Amz" not in fleet.logs()


def test_a_single_failure_is_no_reason_to_pass_through(fleet):
    fleet.coordinator()
    failed = set()

    def fail_once(request):
        kind = request.is_signed and request.command
        return kind and kind not in failed and not failed.add(kind) and request.respond(502, b"")

    fleet.proxy.fault = fail_once
    add_and_export(fleet)
    assert failed == {"GET", "PUT"} and PASSES not in fleet.logs()


def test_a_bucket_that_refuses_signed_addresses(fleet):
    refused = []
    fleet.proxy.fault = lambda request: request.is_signed and not refused.append(1) and request.respond(403, DENIED)
    fleet.coordinator()
    refused.clear()
    add_and_export(fleet)
    assert not refused
    assert log(fleet, "coordinator").count(PASSES) == 1 and "AccessDenied" in fleet.logs()


def test_a_store_that_denies_access_to_missing_objects(fleet):
    def like_ceph(request):
        status, body, headers = request.forward()
        if request.command == "HEAD":  # the response has no body
            return request.respond(403 if status == 404 else status, b"")
        return request.respond(403, DENIED) if status == 404 else request.respond(status, body, headers)

    fleet.proxy.fault = like_ceph
    fleet.coordinator()
    add_and_export(fleet)
    fleet.s3.put_object(Bucket=BUCKET, Key="sales/a.csv", Body=b"amount\n1\n")
    place = ["--coordinator", fleet.address, "--token", fleet.token]
    fleet.run("dataset", "add", f"s3://{BUCKET}/sales", *place, environment=fleet.credentials)
    fleet.end("coordinator")

    # An object that exists and cannot be read does not count as missing.
    fleet.proxy.fault = lambda request: request.path.endswith("fleet.json") and request.respond(403, DENIED)
    refused = fleet.attempt("coordinator", "--data", "data", "--port", "0", environment=fleet.credentials)
    assert refused.returncode == 1 and "cannot read from the store" in refused.stderr


def test_a_login_of_google_that_cannot_sign(fleet):
    def like_google(request):
        assert request.headers["Authorization"] == "Bearer ann"
        del request.headers["Authorization"]
        request.headers["Authorization"] = "AWS4-HMAC-SHA256 Credential=a/1/us-east-1/s3/aws4_request, Signature=a"
        request.path = re.sub("%(2F|2E|2D|5F)", lambda found: chr(int(found[1], 16)), request.path)
        status, body, headers = request.forward()
        return request.respond(status, body, [*headers, ("x-goog-generation", "1")])

    fleet.proxy.fault = like_google
    with web_server(lambda _: {"access_token": "ann", "expires_in": 3600}) as google:
        login = {"type": "authorized_user", "client_id": "a", "client_secret": "s", "refresh_token": "r"}
        (fleet.folder / "login.json").write_text(json.dumps(login | {"token_uri": google.url}))
        host, fleet.store = google.url.removeprefix("http://"), fleet.store.replace("s3:", "gs:")
        mocks = {"GCE_METADATA_HOST": host, "GCE_METADATA_IP": host, "https_proxy": google.url}
        mocks |= {"GOOGLE_BASE_URL": fleet.credentials["AWS_ENDPOINT"]}
        fleet.credentials = (
            WITHOUT_CREDENTIALS | mocks | {"GOOGLE_APPLICATION_CREDENTIALS": f"{fleet.folder}/login.json"}
        )
        fleet.coordinator()
        add_and_export(fleet)
    assert fleet.objects("blobs/") and len(google.requests) == 1
    assert log(fleet, "coordinator").count(PASSES) == 1 and "only a service account" in fleet.logs()


def test_keys_identities_and_sas_tokens_of_azure(fleet):
    def encoded(value):
        return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")

    keys, now = certificates(fleet.folder), int(time.time())
    claims = {"aud": "https://storage.azure.com", "iss": "https://sts.windows.net/t/", "oid": "o", "tid": "t"}
    token = f"{encoded({'alg': 'HS256'})}.{encoded(claims | {'iat': now, 'nbf': now - 60, 'exp': now + 3600})}.a"
    sas = generate_container_sas("test", "sas", AZURE_KEY, permission="racwdl", expiry=datetime.now(UTC) + timedelta(1))
    tls = ["--oauth", "basic", "--cert", keys / "named.crt", "--key", keys / "named.key"]
    with azurite(fleet.folder, *tls) as port:
        url, trusted = f"https://localhost:{port}/test", str(keys / "root.crt")
        account = f"AccountName=test;AccountKey={AZURE_KEY};BlobEndpoint={url}"
        service = BlobServiceClient.from_connection_string(account, connection_verify=trusted)
        common = WITHOUT_CREDENTIALS | {"SSL_CERT_FILE": trusted, "AZURE_MSI_ENDPOINT": "http://127.0.0.1:1"}
        for name, variables in {
            "key": {"AZURE_STORAGE_CONNECTION_STRING": account},
            "identity": {"AZURE_STORAGE_ACCOUNT": "test", "AZURE_ENDPOINT": url, "AZURE_STORAGE_TOKEN": token},
            "sas": {"AZURE_STORAGE_CONNECTION_STRING": f"BlobEndpoint={url};SharedAccessSignature={sas}"},
        }.items():
            container = service.create_container(name)
            fleet.data, fleet.store, fleet.credentials = fleet.folder / name, f"az://{name}/a", common | variables
            fleet.coordinator()
            add_and_export(fleet, common)
            assert any(blob.startswith("a/blobs/") for blob in container.list_blob_names())
            assert log(fleet, "coordinator").count(PASSES) == (name == "sas"), fleet.logs()
            if name != "sas":
                # The address is valid for clocks that are 15 minutes behind or ahead.
                query, difference = signed_query(fleet), timedelta(minutes=15)
                assert "st" not in query and datetime.fromisoformat(query["se"]) > datetime.now(UTC) + difference
                assert name == "key" or datetime.fromisoformat(query["skt"]) <= datetime.now(UTC) - difference
            fleet.end("coordinator")
    assert "sig=" not in fleet.logs()
