"""Credentials of buckets are found and renewed as by the clouds' own tools, which are the judges where they can be."""

import json
import os
import time
from datetime import UTC, datetime
from unittest import mock
from urllib.parse import parse_qsl, unquote, urlsplit

import botocore.session
import pytest
from azure.storage.blob import BlobServiceClient

from support.fleet import fleet
from support.network import Quiet, User, running
from support.seaweed import WITHOUT_CREDENTIALS
from support.stores import StoreFleet, moto
from support.waiting import wait_until

OBJECT = (200, {"ETag": '"1"', "Last-Modified": "Tue, 14 Nov 2023 22:13:20 GMT"}, b"id,size\n1,7\n2,8\n3,9\n")
LATER = "2099-01-01T00:00:00Z"


def keys(name, expires=LATER):
    tokens = {"Token": name, "SessionToken": name}
    return {
        "Version": 1,
        "Code": "Success",
        "AccessKeyId": name,
        "SecretAccessKey": "s",
        "Expiration": expires,
    } | tokens


def assumed(action):
    content = "".join(f"<{key}>{value}</{key}>" for key, value in keys(action).items())
    result = f"<{action}Result><Credentials>{content}</Credentials></{action}Result>"
    return f"<{action}Response>{result}</{action}Response>".encode()


class Cloud(Quiet):
    """All services of the clouds, and a proxy in place of all other hosts. `answers` has the responses by path."""

    def do_GET(self):
        self.body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        self.url = urlsplit(self.path)
        self.form = dict(parse_qsl(self.url.query) + parse_qsl(self.body))
        self.server.requests.append(self)
        found = (
            OBJECT
            if unquote(self.url.path).endswith("a.csv")
            else self.server.answers.get(self.url.path, (404, {}, b""))
        )
        found = found(self) if callable(found) else found
        status, headers, body = found if isinstance(found, tuple) else (200, {}, found)
        self.reply(status, headers, body if isinstance(body, bytes) else json.dumps(body).encode())

    do_HEAD = do_POST = do_PUT = do_CONNECT = do_GET


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("credentials") / "data", "--workers", "1") as started:
        yield started


@pytest.fixture
def user(server, tmp_path):
    return User(server, tmp_path)


@pytest.fixture
def cloud(user):
    with running(Cloud) as cloud:
        url, host = cloud.url, cloud.url.removeprefix("http://")
        user.write("bin/sh", '#!/bin/sh\nPATH=/usr/bin:/bin exec /bin/sh "$@"', 0o700)
        cloud.answers = {}
        cloud.mocks = {"HOME": str(user.home), "PATH": str(user.home / "bin")}
        cloud.mocks |= {"http_proxy": url, "https_proxy": url, "no_proxy": "127.0.0.1"}
        cloud.mocks |= {"AWS_EC2_METADATA_SERVICE_ENDPOINT": url, "AZURE_MSI_ENDPOINT": f"{url}/machine"}
        cloud.mocks |= {"GOOGLE_BASE_URL": url, "GCE_METADATA_HOST": host, "GCE_METADATA_IP": host}
        cloud.mocks |= {"AZURE_AUTHORITY_HOST": url}
        yield cloud


def read(user, cloud, scheme, variables):
    """The request with which an import reads its file."""
    assert user.rows(f"{scheme}://shop/a.csv", **cloud.mocks | variables) == 3
    return cloud.requests[-1]


def read_with_botocore(cloud, variables):
    with mock.patch.dict(os.environ, cloud.mocks | variables, clear=True):
        botocore.session.Session().create_client("s3").get_object(Bucket="shop", Key="a.csv")["Body"].read()
    return cloud.requests[-1]


def signer(request):
    return request.headers["Authorization"].split("Credential=")[1].split("/")[0], request.headers[
        "X-Amz-Security-Token"
    ]


def printing(user, name, value):
    return user.write(f"bin/{name}", f"#!/bin/sh\necho '{json.dumps(value)}'", 0o700)


def test_aws_has_the_order_of_botocore(user, cloud):
    roles = "/latest/meta-data/iam/security-credentials/"
    cloud.answers = {"/latest/api/token": b"t", roles: b"role", f"{roles}role": keys("machine")}
    cloud.answers["/"] = lambda request: assumed(request.form["Action"])
    cloud.answers["/container"] = lambda request: keys(request.headers["Authorization"] or "container")
    printing(user, "aws", keys("AssumeRole"))
    token, role = str(user.write("token", "file")), "arn:aws:iam::123456789012:role/reader"

    def pair(name):
        return f"aws_access_key_id = {name}\naws_secret_access_key = s\n"

    # Each of these wins over all that follow: its key, its variables, and its lines in `config` and in `credentials`.
    sources = [
        ("variable", {"AWS_ACCESS_KEY_ID": "variable"}, "", ""),
        ("AssumeRole", {}, f"role_arn = {role}\nsource_profile = other\n", ""),
        ("AssumeRoleWithWebIdentity", {"AWS_WEB_IDENTITY_TOKEN_FILE": token, "AWS_ROLE_ARN": role}, "", ""),
        ("credentials", {}, "", pair("credentials")),
        ("process", {}, f"credential_process = {printing(user, 'process', keys('process'))}\n", ""),
        ("config", {}, pair("config") + "aws_session_token = config\n", ""),
        ("file", {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token}, "", ""),
        ("token", {"AWS_CONTAINER_AUTHORIZATION_TOKEN": "token"}, "", ""),
        ("container", {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{cloud.url}/container"}, "", ""),
        ("machine", {}, "", ""),
    ]
    in_profile = ("AssumeRoleWithWebIdentity", {}, f"role_arn = {role}\nweb_identity_token_file = {token}\n", "")
    for present in [*(sources[first:] for first in range(len(sources))), [in_profile, *sources[3:]]]:
        names, environments, config, credentials = zip(*present, strict=True)
        user.write(".aws/config", f"[default]\nregion = eu-west-1\n{''.join(config)}")
        user.write(".aws/credentials", f"[other]\n{pair('other')}[default]\n{''.join(credentials)}")
        # An empty key is not set, and what remains of it is not used.
        variables = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "s", "AWS_SESSION_TOKEN": "variable"}
        variables |= {"AWS_ENDPOINT_URL": cloud.url} | {k: v for more in environments for k, v in more.items()}
        expected = signer(read_with_botocore(cloud, variables))
        assert expected[0] == names[0]
        assert signer(read(user, cloud, "s3", variables)) == expected
    assert not [request.path for request in cloud.requests if "WebIdentityToken" in request.path]


def test_aws_has_the_endpoints_of_botocore(user, cloud):
    variables = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "s"}
    config = f"[services own]\nsts =\n  endpoint_url = {cloud.url}/sts\ns3 =\n  endpoint_url = {cloud.url}/service\n"
    config += "[default]\n"
    for name, line, more in [
        ("profile", f"endpoint_url = {cloud.url}/profile\n", {"AWS_ENDPOINT_URL": ""}),
        ("service", "services = own\n", {}),
        ("all", "", {"AWS_ENDPOINT_URL": f"{cloud.url}/all"}),
        ("s3", "", {"AWS_ENDPOINT_URL_S3": f"{cloud.url}/s3"}),
    ]:
        config, variables = config + line, variables | more
        user.write(".aws/config", config)
        paths = read(user, cloud, "s3", variables).path, read_with_botocore(cloud, variables).path
        assert paths == (f"/{name}/shop/a.csv",) * 2


def test_incomplete_credentials_of_aws_are_not_passed_over(user, cloud):
    for variables, text in [
        ({"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": ""}, "without AWS_SECRET_ACCESS_KEY"),
        ({"AWS_WEB_IDENTITY_TOKEN_FILE": "token"}, "AWS_ROLE_ARN"),
        ({"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{cloud.url}/container"}, "404 Not Found"),
    ]:
        assert text in user.error("s3://shop/a.csv", **cloud.mocks, AWS_ENDPOINT_URL=cloud.url, **variables)
    assert [request.path for request in cloud.requests] == ["/container"]


def test_a_store_renews_its_credentials_in_time(cloud, tmp_path):
    ends, used = {}, []

    def issue(request):
        if len(cloud.requests) == 2:  # the first renewal fails
            return 403, {}, b""
        name = f"key{len(ends)}"
        ends[name] = time.time() + 6
        return keys(name, datetime.fromtimestamp(ends[name], UTC).isoformat())

    cloud.answers["/container"] = issue
    with moto() as port:
        store = StoreFleet(tmp_path, port)
        store.credentials = WITHOUT_CREDENTIALS | {"AWS_ENDPOINT_URL": store.credentials["AWS_ENDPOINT"]}
        store.credentials["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = f"{cloud.url}/container"
        store.proxy.fault = lambda request: not request.is_signed and used.append((signer(request)[0], time.time()))
        try:
            store.coordinator()

            def has_renewed():
                assert store.request("HEAD", f"/v1/blobs/{'0' * 64}").status == 404, store.logs()
                return used[-1][0] != "key0"

            wait_until(has_renewed, 180)
        finally:
            store.close()
    assert all(at < ends[name] for name, at in used)
    assert len(cloud.requests) == 3


def test_logins_of_google(user, cloud):
    def token(request):
        given = request.form.get("refresh_token") or request.form["subject_token"]
        return {"access_token": f"{request.form['grant_type'].split(':')[-1]}/{given}", "expires_in": 3600}

    def impersonate(request):
        assert json.loads(request.body)["scope"] == ["https://www.googleapis.com/auth/cloud-platform"]
        return {"accessToken": f"as/{request.headers['Authorization'].split()[1]}", "expireTime": LATER}

    path = "/v1/projects/-/serviceAccounts/robot@example.org:generateAccessToken"
    cloud.answers = {"/token": token, path: impersonate, "/provider": lambda request: {"value": request.headers["Key"]}}
    machine = {"access_token": "machine", "expires_in": 3600}
    cloud.answers["/computeMetadata/v1/instance/service-accounts/default/token"] = machine
    person = {"type": "authorized_user", "client_id": "a", "client_secret": "s", "refresh_token": "ann"}
    person["token_uri"] = f"{cloud.url}/token"
    external = {"type": "external_account", "audience": "pool", "subject_token_type": "jwt"}
    external |= {"token_url": f"{cloud.url}/token", "credential_source": {"file": str(user.write("token", "a+b&c"))}}
    at_url = {"url": f"{cloud.url}/provider", "headers": {"Key": "job"}}
    at_url["format"] = {"type": "json", "subject_token_field_name": "value"}
    acting = {"service_account_impersonation_url": cloud.url + path}

    def bearer(**variables):
        return read(user, cloud, "gs", variables).headers["Authorization"].removeprefix("Bearer ")

    assert bearer(GOOGLE_APPLICATION_CREDENTIALS="") == "machine"
    gcloud = user.write("gcloud/application_default_credentials.json", json.dumps(person)).parent
    assert bearer(CLOUDSDK_CONFIG=gcloud) == "refresh_token/ann"
    for login, expected in [
        (external, "token-exchange/a+b&c"),
        (external | acting | {"credential_source": at_url}, "as/token-exchange/job"),
        ({"type": "impersonated_service_account", "source_credentials": person} | acting, "as/refresh_token/ann"),
    ]:
        file = user.write("login.json", json.dumps(login))
        assert bearer(CLOUDSDK_CONFIG=gcloud, GOOGLE_APPLICATION_CREDENTIALS=file) == expected
    cloud.answers["/token"] = (400, {}, b'{"error": "invalid_grant"}')
    assert "(invalid_grant)" in user.error("gs://shop/a.csv", **cloud.mocks, CLOUDSDK_CONFIG=gcloud)
    user.write("login.json", json.dumps(external | {"credential_source": {"executable": {"command": "true"}}}))
    refused = user.error("gs://shop/a.csv", **cloud.mocks, GOOGLE_APPLICATION_CREDENTIALS=file)
    assert "login.json: only a credential_source with" in refused


def test_connection_strings_mean_what_they_mean_to_the_library_of_azure(user, cloud):
    others = {"AZURE_STORAGE_ACCOUNT_NAME": "other", "AZURE_STORAGE_KEY": "Yg=="}
    for text in [
        "DefaultEndpointsProtocol=http;AccountName=lab;AccountKey=YQ==;EndpointSuffix=core.example.test",
        "BlobEndpoint=http://lab.blob.example.test/;SharedAccessSignature=sv=2023-11-03&sig=a%2Bb",
        f"BlobEndpoint={cloud.url}/lab/;SharedAccessSignature=sv=2023-11-03&sig=a%2Bb",
    ]:
        blob = BlobServiceClient.from_connection_string(text).get_blob_client("shop", "a.csv")
        expected = urlsplit(blob.url)
        request = read(user, cloud, "az", others | {"AZURE_STORAGE_CONNECTION_STRING": text})
        assert (request.headers["Host"], request.url.path) == (expected.netloc, expected.path)
        assert request.form == dict(parse_qsl(expected.query))
        assert request.headers.get("Authorization", "").split(":")[0] == ("SharedKey lab" if blob.credential else "")


def test_the_order_of_azure(user, cloud):
    def token(name):
        return {"access_token": name, "expires_in": 3600, "expires_on": str(int(time.time()) + 3600)}

    def used():
        request = read(user, cloud, "az", variables)
        return request.headers.get("Authorization", "SAS").removeprefix("Bearer ").split()[0]

    printing(user, "az", {"accessToken": "login", "expiresOn": "2099-01-01 00:00:00.000000", "tokenType": "Bearer"})
    variables = {"AZURE_STORAGE_ACCOUNT": "lab", "AZURE_ENDPOINT": cloud.url, "AZURE_STORAGE_KEY": ""}
    assert used() == "login"
    cloud.answers["/machine"] = token("machine")
    cloud.answers["/t/oauth2/v2.0/token"] = lambda request: token(request.form.get("client_secret", "workload"))
    workload = {"AZURE_CLIENT_ID": "c", "AZURE_TENANT_ID": "t", "AZURE_FEDERATED_TOKEN_FILE": user.write("token", "a")}
    for expected, more in [
        ("machine", {}),
        ("workload", workload),
        ("secret", {"AZURE_CLIENT_SECRET": "secret"}),
        ("SAS", {"AZURE_STORAGE_SAS_TOKEN": "?sig=a"}),
        ("SharedKey", {"AZURE_STORAGE_KEY": "YQ=="}),
    ]:
        variables |= more
        assert used() == expected
