"""Sources behind proxies, with private certificates, and with the settings of their own tools."""

import json
import shutil
import socketserver
import ssl
import struct
import threading
from pathlib import Path

import pytest
from confluent_kafka import Producer

import mariadb
from postgres import PASSWORD, database, place
from streams import Kafka, nats_server
from support.fleet import fleet
from support.network import BEHIND_PROXY, Proxy, User, certificates, running, web_server
from support.waiting import wait_until

pytestmark = pytest.mark.slow

ROWS = b"id,size\n1,7\n2,8\n3,9\n"
OBJECT = (200, {"ETag": '"1"', "Last-Modified": "Tue, 14 Nov 2023 22:13:20 GMT"}, ROWS)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("networks") / "data", "--workers", "1") as started:
        yield started


@pytest.fixture
def user(server, tmp_path):
    return User(server, tmp_path)


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    return certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def proxy():
    with running(Proxy) as started:
        started.login = started.url.replace("//", "//ann:k@")
        yield started


def test_https_through_a_proxy_with_a_private_authority(user, keys, proxy):
    with web_server(lambda _: ROWS, keys / "named.crt") as files:
        url = f"https://{BEHIND_PROXY}:{files.server_port}/a.csv"
        assert user.rows(url, HTTPS_PROXY=proxy.login, SSL_CERT_FILE=keys / "root.crt") == 3
        untrusted = user.error(url, https_proxy=proxy.login)
        assert "set SSL_CERT_FILE" in untrusted and "trying again" not in untrusted
        assert "cannot read gone.pem" in user.error(url, https_proxy=proxy.login, SSL_CERT_FILE="gone.pem")
        assert "PASSWORD@ before the host in https_proxy" in user.error(url, https_proxy=proxy.url)
        assert len(files.requests) == 1


def test_which_requests_use_the_proxy(user, proxy):
    with web_server(lambda _: ROWS) as files:
        behind = f"http://{BEHIND_PROXY}:{files.server_port}"
        assert user.rows(f"{files.url}/a.csv", all_proxy=proxy.login) == 3
        assert proxy.requests == []
        assert user.rows(f"{behind}/a.csv", http_proxy=proxy.login, OPENLINEAGE_URL=behind) == 3
        assert set(proxy.requests) == {f"{behind}/a.csv", f"{behind}/api/v1/lineage"}
        assert "PASSWORD@ before the host in http_proxy" in user.error(f"{behind}/a.csv", http_proxy=proxy.url)
        invalid = user.error(f"{behind}/a.csv", http_proxy="http://ann:secret@:x")
        assert "http_proxy must be an address" in invalid and "secret" not in invalid


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize(("name", "authority"), [("self", "self"), ("plain", "root")])
def test_certificates_that_curl_accepts(user, keys, name, authority, version):
    with web_server(lambda _: ROWS, keys / f"{name}.crt", version) as files:
        url, trusted = f"https://localhost:{files.server_port}/a.csv", keys / f"{authority}.crt"
        assert user.rows(url, SSL_CERT_FILE=trusted) == 3
        assert "not valid for name" in user.error(url.replace("localhost", "127.0.0.1"), SSL_CERT_FILE=trusted)
        assert "not from a trusted authority" in user.error(url, SSL_CERT_FILE=keys / "other.crt")


def test_profiles_of_aws(user, keys, proxy):
    with web_server(lambda _: OBJECT, keys / "named.crt") as store, web_server(lambda _: (404, {}, b"")) as metadata:
        printed = user.write("printed", json.dumps({"Version": 1, "AccessKeyId": "printed", "SecretAccessKey": "s"}))
        user.write("bin/aws", f'#!/bin/sh\n[ "$4" = sso ] && cat {printed} || {{ echo expired >&2; exit 1; }}', 0o700)
        endpoint = f"endpoint_url = https://{BEHIND_PROXY}:{store.server_port}\nca_bundle = {keys / 'root.crt'}"
        profiles = {
            "default": "",
            "profile work": "region = eu-west-1",
            "profile process": f"credential_process = cat {printed}",
            "profile sso": "sso_session = a",
            "profile old": "sso_session = b",
        }
        user.write(".aws/config", "".join(f"[{name}]\n{endpoint}\n{more}\n" for name, more in profiles.items()))
        stored = [f"[{name}]\naws_access_key_id = {name}\naws_secret_access_key = s\n" for name in ["default", "work"]]
        user.write(".aws/credentials", "".join(stored))
        mocks = {"https_proxy": proxy.login, "AWS_EC2_METADATA_SERVICE_ENDPOINT": metadata.url}
        mocks["PATH"] = f"{user.home / 'bin'}:/usr/bin:/bin"

        def signature(**variables):
            assert user.rows("s3://shop/a.csv", **mocks, **variables) == 3
            key, _, region, *_ = store.requests[-1].headers["Authorization"].split("Credential=")[1].split("/")
            return key, region

        assert signature() == ("default", "us-east-1")
        assert signature(AWS_PROFILE="work") == ("work", "eu-west-1")
        assert signature(AWS_PROFILE="work", AWS_ACCESS_KEY_ID="set", AWS_SECRET_ACCESS_KEY="s") == ("set", "eu-west-1")
        assert signature(AWS_PROFILE="process") == signature(AWS_PROFILE="sso") == ("printed", "us-east-1")
        expired = user.error("s3://shop/a.csv", AWS_PROFILE="old", **mocks)
        assert "expired" in expired and "aws sso login --profile old" in expired
        assert "the profile wrok is not in" in user.error("s3://shop/a.csv", AWS_PROFILE="wrok", **mocks)
        assert metadata.requests == []


def test_buckets_without_credentials(user):
    moved = (301, {"x-amz-bucket-region": "eu-west-1"}, b"")
    with (
        web_server(lambda request: moved if "far" in request.path else OBJECT) as store,
        web_server(lambda _: (404, {}, b"")) as metadata,
    ):
        host = metadata.url.removeprefix("http://")
        mocks = {"AWS_ENDPOINT": store.url, "AWS_EC2_METADATA_SERVICE_ENDPOINT": metadata.url}
        mocks |= {"GOOGLE_BASE_URL": store.url, "GCE_METADATA_HOST": host, "GCE_METADATA_IP": host}
        mocks |= {"AZURE_ENDPOINT": store.url, "AZURE_MSI_ENDPOINT": metadata.url, "AZURE_STORAGE_ACCOUNT": "a"}
        mocks["PATH"] = user.home  # without the program az
        for scheme, setting in [("s3", "AWS_PROFILE"), ("gs", "gcloud auth"), ("az", "AZURE_STORAGE_KEY")]:
            error = user.error(f"{scheme}://shop/a.csv", **mocks)
            assert "no credentials were found" in error and setting in error
        assert store.requests == []
        assert user.rows("s3://shop/a.csv", AWS_SKIP_SIGNATURE="true", **mocks) == 3
        assert user.rows("gs://shop/a.csv", GOOGLE_SKIP_SIGNATURE="true", **mocks) == 3
        assert (
            user.rows("az://shop/a.csv", AZURE_STORAGE_CONNECTION_STRING="AccountName=b;AccountKey=YQ==", **mocks) == 3
        )
        assert store.requests[-1].headers["Authorization"].startswith("SharedKey b:")
        assert "AWS_REGION=eu-west-1" in user.error("s3://far/a.csv", AWS_SKIP_SIGNATURE="true", **mocks)
        mocks |= {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "s"}
        assert "line break" in user.error("s3://shop/a.csv", **mocks | {"AWS_ACCESS_KEY_ID": "a\r"})
        assert "is not an address" in user.error("s3://shop/a.csv", **mocks | {"AWS_ENDPOINT": host})


@pytest.fixture(scope="module")
def postgres():
    with database() as started:
        started.ask("create table t as select generate_series(1, 3) id; create role ann login; grant all on t to ann")
        started.folder = Path(started.ask("show data_directory").strip())
        yield started


def test_settings_of_psql(user, postgres):
    def table(url):
        return {"url": url, "table": "t"}

    port = postgres.port
    user.write(".pgpass", f"other:*:*:*:wrong\n127.0.0.1:{port}:*:owner:{PASSWORD}\n")
    assert user.rows(table(postgres.url)) == 3
    assert user.rows(table("postgres://"), PGHOST="127.0.0.1", PGPORT=port, PGUSER="owner", PGDATABASE="postgres") == 3
    user.write(".pg_service.conf", f"[shop]\nhost=127.0.0.1\nport={port}\nuser=owner\ndbname=postgres\n")
    assert user.rows(table("postgres://?service=shop"), PGUSER="other") == 3
    socket = f"postgres://owner@/postgres?host={postgres.folder.parent}&port={port}&sslmode=require"
    assert user.rows(table(socket), PGPASSWORD=PASSWORD) == 3
    (user.home / ".pgpass").chmod(0o644)
    error = user.error(table(postgres.url))
    assert "chmod 600" in error and "PGPASSWORD" in error
    assert "verify-full" in user.error(table(f"{postgres.url}?sslmode=always"))
    assert "sslmod" in user.error(table(f"{postgres.url}?sslmod=require"))


def test_certificates_of_postgresql(user, postgres, keys):
    for file in keys.iterdir():
        shutil.chown(shutil.copy(file, postgres.folder), postgres.folder.owner())
    rules = postgres.folder / "pg_hba.conf"
    rules.write_text("hostssl all ann all cert\n" + rules.read_text())

    def source(settings, host="owner@localhost"):
        query = "select * from t, pg_stat_ssl where pid = pg_backend_pid() and ssl"
        return {"url": f"postgres://{host}:{postgres.port}/postgres?{settings}", "query": query}

    for name, authority in [("self", "self"), ("plain", "root")]:
        settings = {
            "ssl": "on",
            "ssl_ca_file": "root.crt",
            "ssl_key_file": f"{name}.key",
            "ssl_cert_file": f"{name}.crt",
        }
        for key, value in settings.items():
            postgres.ask(f"alter system set {key} = '{value}'")
        postgres.ask("select pg_reload_conf()")
        wait_until(lambda name=name: postgres.ask("show ssl_cert_file").strip() == f"{name}.crt")
        login = {"PGPASSWORD": PASSWORD}
        trusting = {**login, "PGSSLROOTCERT": keys / f"{authority}.crt"}
        assert user.rows(source(""), **login) == 3
        assert user.rows(source("sslmode=verify-full&channel_binding=require"), **trusting) == 3
        assert user.rows(source("sslmode=verify-ca", "owner@127.0.0.1"), **trusting) == 3
        assert "not valid for name" in user.error(source("sslmode=verify-full", "owner@127.0.0.1"), **trusting)
        assert "set PGSSLROOTCERT" in user.error(source("sslmode=verify-full"), **login)
        assert "trusted authority" in user.error(source(f"sslmode=require&sslrootcert={keys / 'other.crt'}"), **login)
    assert "PGSSLCERT" in user.error(source("", "ann@localhost"))
    assert user.rows(source("", "ann@localhost"), PGSSLCERT=keys / "ann.crt", PGSSLKEY=keys / "ann.key") == 3


def test_certificates_of_mariadb(user, keys):
    folder, owner, _ = place("bonfire-keys-", "mysql")
    for name in ["named.crt", "named.key"]:
        shutil.chown(shutil.copy(keys / name, folder), owner or folder.owner())
    with mariadb.database(f"--ssl-cert={folder}/named.crt", f"--ssl-key={folder}/named.key") as (url, ask):
        ask("create table shop.t (id int); insert into shop.t values (1); alter user reader@'127.0.0.1' require ssl")

        def source(settings):
            return {"url": f"{url}?{settings}", "table": "t"}

        login, root = {"MYSQL_PWD": mariadb.PASSWORD}, keys / "root.crt"
        assert "Access denied" in user.error(source("ssl-mode=DISABLED"), **login)
        assert user.rows(source(""), **login) == 1
        assert user.rows(source("ssl-mode=REQUIRED"), **login) == 1
        assert user.rows(source(f"ssl-ca={root}"), **login) == 1
        assert "ssl-ca" in user.error(source("ssl-mode=VERIFY_CA"), **login)
        assert "not valid for name" in user.error(source("ssl=true"), SSL_CERT_FILE=root, **login)
    shutil.rmtree(folder)


def test_a_token_and_a_certificate_of_nats(user, keys):
    arguments = ["--auth", "t0ken", "--tlscert", keys / "named.crt", "--tlskey", keys / "named.key"]
    trusted = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusted.load_verify_locations(keys / "root.crt")
    with nats_server(*arguments, token="t0ken", tls=trusted, tls_hostname="localhost") as nats:
        nats.add("orders")
        nats.send("orders.new", {"id": 1}, {"id": 2})
        url = nats.url.replace("nats://127.0.0.1", "tls://t0ken@localhost") + "/orders"
        error = user.error(url)
        assert "set NATS_CA" in error and "t0ken" not in error
        assert user.rows(url, NATS_CA=keys / "root.crt") == 2
        assert "t0ken" not in user.fleet.run("dataset", "show", "rows", "-o", "json")
        assert "NATS_TOKEN" in user.start("dataset", "update", "rows", NATS_CA=keys / "root.crt").stderr
        assert (
            user.start("dataset", "update", "rows", SSL_CERT_FILE=keys / "root.crt", NATS_TOKEN="t0ken").returncode == 0
        )


def test_kafka_with_zstd(user):
    kafka = Kafka()
    producer = Producer({"bootstrap.servers": kafka.url.removeprefix("kafka://"), "compression.codec": "zstd"})
    for number in range(50):
        producer.produce("packed", json.dumps({"id": number, "text": "a" * 500}), partition=0)
    assert producer.flush(60) == 0
    assert user.rows(f"{kafka.url}/packed") == 50


class RefusingBroker(socketserver.StreamRequestHandler):
    """Knows enough of Kafka's protocol to refuse a password."""

    def handle(self):
        while size := self.rfile.read(4):
            kind, version, number = struct.unpack_from(">hhi", self.rfile.read(int.from_bytes(size, "big")))
            versions = struct.pack(">i12h", 4, 3, 0, 4, 17, 0, 1, 18, 0, 0, 36, 0, 0)
            body = {
                # A client that gets the error 35 asks again with version 0.
                18: struct.pack(">h", 35 if version else 0) + versions,
                17: struct.pack(">hih5s", 0, 1, 5, b"PLAIN"),
                36: struct.pack(">hh7si", 58, 7, b"unknown", 0),
            }[kind]
            self.wfile.write(struct.pack(">ii", len(body) + 4, number) + body)


def test_a_wrong_password_for_kafka(user):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), RefusingBroker) as broker:
        threading.Thread(target=broker.serve_forever, daemon=True).start()
        url = f"kafka://ann@127.0.0.1:{broker.server_address[1]}/orders"
        errors = user.error(url, KAFKA_PASSWORD="wrong"), user.error(url)
        broker.shutdown()
    assert "refuses the user or the password" in errors[0] and len(errors[0].splitlines()) == 2
    assert all("KAFKA_PASSWORD" in error for error in errors)
