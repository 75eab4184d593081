"""Certificates, with curl, psql and the client of MariaDB as judges, and the settings that protect a password."""

import os
import re
import shutil
import ssl
import subprocess
import threading
from contextlib import closing
from dataclasses import dataclass, field

import pytest

import mariadb
from certificates import AUTHORITY, Https, Maker, MySql, Postgres, listening
from postgres import place
from support import needs
from support.fleet import fleet
from support.network import User
from support.seaweed import WITHOUT_CREDENTIALS
from support.stores import Proxy, StoreFleet, moto

pytestmark = pytest.mark.slow

NAMED = "subjectAltName=DNS:localhost"
PAST = "-startdate 20200101000000Z -enddate 20200102000000Z"
FUTURE = "-startdate 20900101000000Z -enddate 20900102000000Z"
ONLY_CORP = f"{AUTHORITY} nameConstraints=critical,permitted;DNS:corp.test"
WRONG_NAME, UNTRUSTED, NO_ROOT = "not valid for name", "not from a trusted authority", "no trusted root"


@dataclass
class Case:
    """`refusal` is a part of the error. `server`, `between` and `root` are arguments of `Maker.make`."""

    refusal: str = ""
    server: dict = field(default_factory=dict)
    between: dict | None = None
    root: dict | None = field(default_factory=dict)
    trusted: tuple = ("root",)
    sends_chain: bool = True
    host: str = "localhost"


def having(extensions, **more):
    return {"extensions": extensions, **more}


CASES = {
    "usual": Case(),
    "rsa": Case(server={"key": "rsa:2048"}, root={"key": "rsa:2048"}),
    "address": Case(server=having("subjectAltName=IP:127.0.0.1"), host="127.0.0.1"),
    "version 1": Case(server=having("")),
    "only a common name": Case(server=having("basicConstraints=CA:FALSE")),
    "an address as the common name": Case(server=having("", subject="127.0.0.1"), host="127.0.0.1"),
    "self-signed authority": Case(server=having(AUTHORITY), root=None, trusted=("server",)),
    "self-signed server": Case(root=None, trusted=("server",)),
    "server that is an authority": Case(server=having(f"{AUTHORITY} {NAMED}")),
    "chain of the manual of PostgreSQL": Case(server=having(""), between={}),
    "intermediate in the trusted file": Case(between={}, trusted=("between", "root"), sends_chain=False),
    "old root": Case(root=having("keyUsage=keyCertSign")),
    "permitted name": Case(root=having(f"{AUTHORITY} nameConstraints=critical,permitted;DNS:localhost")),
    "only the intermediate is trusted": Case(NO_ROOT, between={}, trusted=("between",)),
    "only the server is trusted": Case(UNTRUSTED, trusted=("server",)),
    "other name": Case(WRONG_NAME, server=having("subjectAltName=DNS:other.test")),
    "other common name": Case(WRONG_NAME, server=having("", subject="other.test")),
    "other authority": Case(UNTRUSTED, trusted=("other",)),
    "self-signed stranger": Case(UNTRUSTED, server=having(AUTHORITY), root=None, trusted=("other",)),
    "missing intermediate": Case(UNTRUSTED, between={}, sends_chain=False),
    "expired": Case("expired", server={"options": PAST}),
    "not valid yet": Case("not valid yet", server=having("", options=FUTURE)),
    "expired and self-signed": Case("expired", server={"options": PAST}, root=None, trusted=("server",)),
    "expired intermediate": Case("expired", between={"options": PAST}),
    "expired root": Case("expired", server=having(""), root={"options": PAST}),
    "forbidden name": Case("may not sign", root=having(ONLY_CORP)),
    "forbidden common name": Case(
        "may not sign", server=having("", subject="127.0.0.1"), between=having(ONLY_CORP), host="127.0.0.1"
    ),
    "chain too long": Case("longer chain", between={}, root=having(f"{AUTHORITY},pathlen:0")),
    "root is no authority": Case("may not sign", server=having(""), root=having("basicConstraints=CA:FALSE")),
    "root of Netscape for mail": Case("may not sign", root=having("nsCertType=emailCA")),
    "intermediate is no authority": Case("may not sign", between=having("basicConstraints=CA:FALSE")),
    "intermediate may not sign": Case("may not sign", between=having(f"{AUTHORITY} keyUsage=digitalSignature")),
    "root for clients": Case("not meant for servers", root=having(f"{AUTHORITY} extendedKeyUsage=clientAuth")),
    "for clients": Case("not meant for servers", server=having(f"{NAMED} extendedKeyUsage=clientAuth")),
    "for clients of Netscape": Case("not meant for servers", server=having(f"{NAMED} nsCertType=client")),
    "key only signs lists": Case("not meant for servers", server=having(f"{NAMED} keyUsage=cRLSign")),
    "unknown extension": Case("critical extension", server=having(f"{NAMED} 1.2.3.4=critical,ASN1:NULL")),
    "unknown extension of the root": Case("critical extension", root=having(f"{AUTHORITY} 1.2.3.4=critical,ASN1:NULL")),
    "SHA-1": Case("weak", server={"options": "-md sha1"}),
}


@pytest.fixture(scope="module")
def coordinator(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("certificates") / "data", "--workers", "1") as started:
        yield started


@pytest.fixture
def user(coordinator, tmp_path):
    return User(coordinator, tmp_path)


@pytest.fixture
def maker(tmp_path):
    return Maker(tmp_path)


def create(maker, case):
    """The chain of the server, its key, and the trusted file."""
    issuer = None
    for name, arguments in [("root", case.root), ("between", case.between)]:
        if arguments is not None:
            maker.make(name, issuer, **having(AUTHORITY) | arguments)
            issuer = name
    maker.make("server", issuer, **having(NAMED, subject="localhost") | case.server)
    if "other" in case.trusted:
        maker.make("other", None, AUTHORITY, subject="root")
    sent = ["server.crt"] + ["between.crt"] * (case.between is not None and case.sends_chain)
    trusted = maker.join("trusted", *(f"{name}.crt" for name in case.trusted))
    return maker.join("chain", *sent), maker.folder / "server.key", trusted


def attempt(user, server, url, **variables):
    """Whether bonfire has logged in, and its error."""
    server.logins.clear()
    source = url if url.startswith("https") else {"url": url, "table": "t"}
    error = user.error(source, PGPASSWORD="word", MYSQL_PWD="word", **variables)
    assert not re.search(r"[a-z][A-Z][a-z]+[({]|Context|Error \{", error), error
    return bool(server.logins), error


def judge(user, server, command, **variables):
    """Whether another client has logged in."""
    needs.program(command[0])
    server.logins.clear()
    environment = {"PATH": os.environ["PATH"], "HOME": user.home, "PGPASSWORD": "word", "PGGSSENCMODE": "disable"}
    environment = {name: str(value) for name, value in (environment | variables).items()}
    subprocess.run(command, capture_output=True, env=environment, stdin=subprocess.DEVNULL, timeout=60)
    return bool(server.logins)


def compare(found, is_accepted_by_judge, refusal):
    is_accepted, error = found
    assert is_accepted == (not refusal) and refusal in error, error
    assert is_accepted == is_accepted_by_judge


@pytest.mark.parametrize("name", CASES)
def test_the_same_certificates_as_other_clients(user, maker, name):
    case = CASES[name]
    chain, key, trusted = create(maker, case)
    without_name = "" if case.refusal == WRONG_NAME else case.refusal
    with listening(Https, chain, key) as server:
        url = f"https://{case.host}:{server.port}/a.csv"
        is_accepted = judge(user, server, ["curl", "-q", "--cacert", trusted, url])
        refusal = "" if name.startswith("only the") else case.refusal
        compare(attempt(user, server, url, SSL_CERT_FILE=trusted), is_accepted, refusal)
    with listening(Postgres, chain, key) as server:
        for settings, refusal in [
            (f"sslmode=verify-full&sslrootcert={trusted}", case.refusal),
            (f"sslmode=verify-ca&sslrootcert={trusted}", without_name),
            ("sslmode=require", ""),
        ]:
            url = f"postgres://ann@{case.host}:{server.port}/shop?{settings}"
            compare(attempt(user, server, url), judge(user, server, ["psql", "-Xw", url]), refusal)
    with listening(MySql, chain, key) as server:
        url = f"mysql://ann@{case.host}:{server.port}/shop?ssl-ca={trusted}&ssl-mode="
        client = ["mariadb", "--no-defaults", "--protocol=tcp", f"--host={case.host}", f"--port={server.port}"]
        is_accepted = judge(user, server, [*client, "-pword", f"--ssl-ca={trusted}", "--ssl-verify-server-cert"])
        compare(attempt(user, server, url + "VERIFY_IDENTITY"), is_accepted, case.refusal)
        # The client of MariaDB has no such mode.
        is_accepted, error = attempt(user, server, url + "VERIFY_CA")
        assert is_accepted == (not without_name) and without_name in error, error


def test_name_constraints_apply_to_the_common_name(user, maker):
    root = maker.make("root", None, ONLY_CORP)
    for host, refusal in [("db.corp.test", ""), ("db.lab.test", "may not sign")]:
        with listening(Postgres, maker.make(host, "root")) as server:
            url = f"postgres://ann@{host}:{server.port}/shop?hostaddr=127.0.0.1&sslmode=verify-full&sslrootcert={root}"
            compare(attempt(user, server, url), judge(user, server, ["psql", "-Xw", url]), refusal)


def test_revoked_certificates(user, maker):
    chain, key, trusted = create(maker, Case(server=having(""), between={}))
    for name in ["root", "between"]:
        maker.revocations(f"{name}.crl", name)
    maker.revocations("old.crl", "between", options="-crl_lastupdate 20200101000000Z -crl_nextupdate 20200102000000Z")
    maker.make("forger", None, AUTHORITY, subject="between")
    maker.revocations("forged.crl", "forger")
    maker.revocations("no-server.crl", "between", "server")
    maker.revocations("no-between.crl", "root", "between")
    with listening(Postgres, chain, key) as server:
        url = f"postgres://ann@localhost:{server.port}/shop?sslmode=verify-full&sslrootcert={trusted}"

        def check(refusal, **variables):
            is_accepted = judge(user, server, ["psql", "-Xw", url], **variables)
            compare(attempt(user, server, url, **variables), is_accepted, refusal)

        for lists, refusal in [
            (["root.crl", "between.crl"], ""),
            (["root.crl", "old.crl", "between.crl"], ""),
            (["root.crl", "no-server.crl"], "is revoked"),
            (["no-between.crl", "between.crl"], "is revoked"),
            (["root.crl"], "may be revoked"),
            (["root.crl", "old.crl"], "may be revoked"),
            (["root.crl", "forged.crl"], "may be revoked"),
        ]:
            check(refusal, PGSSLCRL=maker.join("lists", *lists))
        for name in ["root.crl", "no-server.crl"]:
            user.write(f"folder/{name}", (maker.folder / name).read_text())
        maker.openssl("rehash folder")
        check("is revoked", PGSSLCRLDIR=user.home / "folder")
        is_accepted, error = attempt(user, server, url, PGSSLCRL="gone.crl")
        assert not is_accepted and "cannot read gone.crl" in error
        user.write(".postgresql/root.crl", maker.join("lists", "root.crl", "no-server.crl").read_text())
        check("is revoked")
        is_accepted, error = attempt(user, server, url.partition("?")[0])
        assert not is_accepted and "no certificate is checked" in error


def test_guards_of_psql_are_obeyed_or_refused(user, maker):
    certificate = maker.make("localhost", None, AUTHORITY)
    with listening(Postgres) as plain, listening(Postgres, certificate, version=ssl.TLSVersion.TLSv1_2) as old:
        for server, variables, refusal in [
            (plain, {"PGGSSENCMODE": "prefer", "PGSSLCERTMODE": "disable", "PGREQUIREPEER": "ann"}, ""),
            (plain, {"PGREQUIRESSL": "1"}, "does not support TLS"),
            (plain, {"PGREQUIREAUTH": "scram-sha-256"}, "PGREQUIREAUTH"),
            (plain, {"PGGSSENCMODE": "require"}, "PGGSSENCMODE"),
            (plain, {"PGSSLROOTCERT": "system", "PGSSLMODE": "prefer"}, "verify-full"),
            (plain, {"PGHOST": user.home, "PGHOSTADDR": "127.0.0.1", "PGSSLMODE": "require"}, "does not support TLS"),
            (plain, {"PGHOST": user.home, "PGREQUIREPEER": "ann"}, "PGREQUIREPEER"),
            (plain, {"PGTARGETSESSIONATTRS": "standby"}, "target_session_attrs"),
            (old, {"PGSSLMINPROTOCOLVERSION": "TLSv1.2", "PGSSLSNI": "0"}, ""),
            (old, {"PGSSLMINPROTOCOLVERSION": "TLSv1.3"}, "versions of TLS"),
            (old, {"PGSSLMAXPROTOCOLVERSION": "TLSv1.1"}, "PGSSLMAXPROTOCOLVERSION"),
            (old, {"PGSSLCERTMODE": "require"}, "PGSSLCERTMODE"),
            (old, {"PGSSLNEGOTIATION": "direct"}, "sslnegotiation"),
            (old, {"PGCHANNELBINDING": "require"}, "channel binding"),
            (old, {"PGCHANNELBINDING": "require", "PGREQUIREAUTH": "scram-sha-256"}, "channel binding"),
            (old, {"PGSSLROOTCERT": maker.make("other", None, AUTHORITY)}, UNTRUSTED),
        ]:
            usual = {"PGHOST": "127.0.0.1", "PGPORT": server.port}
            is_accepted, error = attempt(user, server, "postgres:///shop", **usual | variables)
            assert is_accepted == (not refusal) and refusal in error, (variables, error)


def test_which_authorities_mysql_trusts(user, maker):
    public, private = (maker.make(name, None, AUTHORITY) for name in ["public", "private"])
    with listening(MySql, maker.make("stranger.test", "public")) as server, listening(MySql) as plain:
        for target, settings, refusal in [
            (server, "", ""),
            (plain, "", ""),
            (server, "ssl-mode=REQUIRED", ""),
            (plain, "ssl-mode=REQUIRED", "does not encrypt"),
            (server, "ssl-mode=VERIFY_CA", WRONG_NAME),
            (server, f"ssl-ca={public}", ""),
            (server, f"ssl-ca={private}", UNTRUSTED),
            (server, f"ssl-ca={private}&ssl-mode=REQUIRED", UNTRUSTED),
            (server, "ssl-ca=gone.pem", "cannot read gone.pem"),
            (plain, f"ssl-ca={public}", "does not encrypt"),
            (plain, f"ssl-ca={public}&ssl-mode=PREFERRED", ""),
        ]:
            url = f"mysql://ann@127.0.0.1:{target.port}/shop?{settings}"
            is_accepted, error = attempt(user, target, url, SSL_CERT_FILE=public)
            assert is_accepted == (not refusal) and refusal in error, (settings, error)


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion.TLSv1_1 is deprecated")
def test_a_server_of_mysql_with_old_encryption_gets_no_plain_login(user, maker):
    with listening(MySql, maker.make("old", None), version=ssl.TLSVersion.TLSv1_1) as old:
        old.context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
        is_accepted, error = attempt(user, old, f"mysql://ann@127.0.0.1:{old.port}/shop")
        assert not is_accepted and "ssl-mode=DISABLED" in error, error


def test_rows_from_mariadb_with_a_self_signed_certificate(user):
    folder, owner, _ = place("bonfire-keys-", "mysql")
    certificate = Maker(folder).make("own", None, AUTHORITY, subject="127.0.0.1")
    shutil.chown(folder / "own.key", owner or folder.owner())
    temporary = user.home / "temporary"
    temporary.mkdir()
    with mariadb.database(f"--ssl-cert={certificate}", f"--ssl-key={folder}/own.key") as (url, ask):
        ask("use shop; create table t as select seq id, repeat('a', 200) text from seq_1_to_20000")
        ask("alter user reader@'127.0.0.1' require ssl")
        source = {"url": f"{url}?ssl-mode=VERIFY_IDENTITY&ssl-ca={certificate}", "table": "t"}
        assert user.rows(source, MYSQL_PWD=mariadb.PASSWORD, TMPDIR=temporary) == 20_000
        assert "Access denied" in user.error(source, MYSQL_PWD="wrong", TMPDIR=temporary)
    assert list(temporary.iterdir()) == []
    shutil.rmtree(folder)


def test_a_store_with_a_private_authority(maker, tmp_path):
    root = maker.make("root", None, AUTHORITY)
    certificate = maker.make("store", "root", "subjectAltName=IP:127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    (tmp_path / "config").write_text(f"[default]\nca_bundle = {root}\n")
    # A blob of up to 1 MiB would pass through the coordinator.
    (tmp_path / "a.csv").write_text("id,text\n" + "".join(f"{n},{os.urandom(500).hex()}\n" for n in range(3000)))
    with moto() as port, Proxy(port) as proxy, closing(StoreFleet(tmp_path, port)) as stored:
        signed = []
        proxy.fault = lambda exchange: signed.append(exchange.is_signed and exchange.is_piece)
        proxy.socket = context.wrap_socket(proxy.socket, server_side=True)
        threading.Thread(target=proxy.serve_forever, args=[0.01], daemon=True).start()
        stored.credentials |= {"AWS_ENDPOINT": f"https://127.0.0.1:{proxy.server_port}", "AWS_CA_BUNDLE": str(root)}
        stored.coordinator()
        environment = WITHOUT_CREDENTIALS | {"AWS_CONFIG_FILE": str(tmp_path / "config"), "HOME": str(tmp_path)}
        environment |= {"BONFIRE_COORDINATOR": stored.address, "BONFIRE_TOKEN": stored.token}
        stored.run("dataset", "add", "a.csv", environment=environment)
        assert any(signed), stored.logs()
        proxy.shutdown()
