"""Certificates, tokens and the lists of coordinators, as an operator uses them."""

import json
import os
import resource
import shlex
import socket
import ssl
import subprocess
from urllib.request import urlopen

import pytest

from support.fleet import fleet
from support.paths import BONFIRE
from support.ports import free_ports
from support.waiting import wait_until

SPEC = "kind: sweep\nversion: 1\nname: one\nmodel: { kind: noop, x: 0.5 }\n"


def bonfire(*arguments, **environment):
    command = [BONFIRE, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, env={**os.environ, **environment})


def output(*arguments, **environment):
    done = bonfire(*arguments, **environment)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


class Machines:
    """Coordinators that encrypt, each on a loopback address of its own, and their workers."""

    def __init__(self, folder):
        self.folder = folder
        self.ports = free_ports(3)
        self.processes = {}
        (folder / "one.yaml").write_text(SPEC)

    def address(self, number):
        return f"127.0.0.{number + 1}:{self.ports[number]}"

    def data(self, number):
        return self.folder / f"c{number}"

    def token(self, number):
        return (self.data(number) / "token").read_text().strip()

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def spawn(self, name, *arguments, **options):
        with (self.folder / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen([BONFIRE, *map(str, arguments)], stdout=log, stderr=log, **options)

    def start(self, number, join=(), more="", **options):
        config = self.folder / f"c{number}.toml"
        config.write_text(
            f'data = "{self.data(number)}"\nlisten = "{self.address(number)}"\nencrypt = true\n'
            f"join = {json.dumps(list(join))}\n{more}"
        )
        token = ["--token-file", self.data(0) / "token"] if number else []
        self.spawn(number, "coordinator", "--config", config, *token, **options)
        self.wait(lambda: (self.data(number) / "address").exists() or self.processes[number].poll() is not None)

    def start_three(self):
        self.join = [f"https://{self.address(number)}/" for number in range(3)]
        for number in range(3):
            self.start(number, self.join, f'certificate_names = ["name-{number}"]')
        self.wait(lambda: self.running(self.token(0)) == 3)

    def running(self, token):
        """The number of coordinators that `fleet status` shows as running."""
        done = bonfire("fleet", "status", "-o", "json", "--coordinator", ",".join(self.join), BONFIRE_TOKEN=token)
        return 0 if done.returncode else sum(node["role"] != "away" for node in json.loads(done.stdout)["nodes"])

    def stop(self, name):
        self.processes[name].terminate()
        assert self.processes[name].wait(60) == 0, self.log(name)

    def certificate(self, number, name, authority):
        """What a client gets that checks the name. None if it refuses the certificate."""
        context = ssl.create_default_context(cafile=authority)
        host, port = self.address(number).split(":")
        try:
            plain = socket.create_connection((host, int(port)), 30)
            with context.wrap_socket(plain, server_hostname=name) as connection:
                return connection.getpeercert()
        except ssl.SSLCertVerificationError:
            return None

    def wait(self, is_so):
        wait_until(is_so, 120, details=lambda: "\n".join(map(self.log, self.processes)))


@pytest.fixture
def machines(tmp_path):
    running = Machines(tmp_path)
    yield running
    for process in running.processes.values():
        process.kill()
        process.wait()


def test_https_works_at_every_coordinator(machines):
    machines.start_three()
    authority = machines.data(0) / "authority.pem"
    context = ssl.create_default_context(cafile=authority)
    for number in range(3):
        assert urlopen(f"https://{machines.address(number)}/healthz", context=context, timeout=60).status == 200
        machines.wait(lambda number=number: machines.certificate(number, f"name-{number}", authority))
    assert machines.certificate(0, "name-9", authority) is None
    found = machines.certificate(0, "localhost", authority)
    seconds = ssl.cert_time_to_seconds(found["notAfter"]) - ssl.cert_time_to_seconds(found["notBefore"])
    assert seconds <= 825 * 86400
    host, port = machines.address(0).split(":")
    pem = ssl.get_server_certificate((host, int(port)))
    text = subprocess.run(["openssl", "x509", "-noout", "-text"], input=pem, capture_output=True, text=True).stdout
    assert "TLS Web Server Authentication" in text


def test_own_certificates_are_read_again(machines, tmp_path):
    chain, key = tmp_path / "chain.pem", tmp_path / "key.pem"

    def issue(name):
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -addext subjectAltName=DNS:{name}"
        subprocess.run([*command.split(), "-out", chain, "-keyout", key], check=True, capture_output=True)

    issue("old")
    machines.start(0, more=f'certificate = "{chain}"\ncertificate_key = "{key}"')
    assert machines.certificate(0, "old", chain)
    issue("new")
    machines.wait(lambda: machines.certificate(0, "new", chain))


def test_the_token_of_three_coordinators_is_replaced(machines, tmp_path):
    machines.start_three()
    first, addresses = machines.token(0), ",".join(machines.join)
    environment = {**os.environ, "BONFIRE_TOKEN": (machines.data(2) / "worker-token").read_text()}
    machines.spawn("worker", "worker", "--coordinator", addresses, "--data", tmp_path / "worker", env=environment)
    machines.wait(lambda: "connected to the coordinator" in machines.log("worker"))
    output("token", "rotate", "--data", machines.data(1))
    second = machines.token(1)
    machines.wait(lambda: machines.token(0) == machines.token(2) == second and machines.running(second) == 3)
    # This one misses two replacements.
    machines.stop(2)
    for number in (0, 1):
        output("token", "rotate", "--data", machines.data(number))
        machines.wait(lambda: machines.token(0) == machines.token(1))
    last = machines.token(0)
    machines.start(2, machines.join)
    machines.wait(lambda: machines.token(2) == last and machines.running(last) == 3)
    assert len({first, second, last}) == 3 and last.split(".")[1] == first.split(".")[1]
    for old in (first, second):
        refused = bonfire("fleet", "status", "--coordinator", addresses, BONFIRE_TOKEN=old)
        assert refused.returncode == 2 and "refused the token" in refused.stderr
    # It is needed now.
    machines.stop(0)
    machines.wait(lambda: machines.running(last) == 2)
    result = output("run", tmp_path / "one.yaml", "-o", "json", "--coordinator", addresses, BONFIRE_TOKEN=last)
    assert json.loads(result)["state"] == "completed"
    assert not any(last.split(".")[0] in machines.log(number) for number in range(3))


def test_the_workers_of_up_outlast_a_replacement(machines, tmp_path):
    data = ["--data", machines.data(0)]
    machines.spawn(0, "up", "--port", 0, "--slots", 1, *data)
    machines.wait(lambda: "accepts trials" in machines.log(0))
    old, address = machines.token(0), (machines.data(0) / "address").read_text()
    output("token", "rotate", *data)
    machines.wait(lambda: bonfire("fleet", "list", "--coordinator", address, BONFIRE_TOKEN=old).returncode == 2)
    assert json.loads(output("run", tmp_path / "one.yaml", "-o", "json", *data))["state"] == "completed"


def test_the_printed_line_joins_a_worker_and_allows_nothing_else(machines, tmp_path):
    machines.start(0)
    machines.wait(lambda: "bonfire worker" in machines.log(0))
    assert "--listen 0.0.0.0" in machines.log(0)
    line = next(line for line in machines.log(0).splitlines() if line.startswith("join"))
    access = shlex.split(line)[3:]
    machines.spawn("worker", "worker", *access, "--data", tmp_path / "worker")
    machines.wait(lambda: "accepts trials" in machines.log(0))
    # A flag counts more than the environment.
    refused = bonfire("sweep", "list", *access, BONFIRE_TOKEN=machines.token(0))
    assert refused.returncode == 2 and "has the role worker" in refused.stderr


def test_the_token_of_the_current_folder_is_not_sent_to_another_address(tmp_path, monkeypatch):
    with fleet(tmp_path / "bonfire-data") as own, socket.create_server(("127.0.0.1", 0)) as stranger:
        monkeypatch.chdir(tmp_path)
        output("sweep", "list", "--coordinator", own.address.replace("127.0.0.1", "localhost"))
        address = f"127.0.0.1:{stranger.getsockname()[1]}"
        for refused in [
            bonfire("sweep", "list", "--coordinator", address),
            bonfire("sweep", "list", BONFIRE_COORDINATOR=address),
            bonfire("worker", "--coordinator", address),
        ]:
            assert refused.returncode == 2 and "--token-file" in refused.stderr
        stranger.setblocking(False)
        with pytest.raises(BlockingIOError):
            stranger.accept()


def test_tokens_expire(machines):
    machines.start(0)
    data, address = ["--data", machines.data(0)], ["--coordinator", machines.address(0)]
    short = output("token", "create", "short", "--role", "read", "--expires", "1s", *data)
    long = output("token", "create", "long", "--role", "read", "--expires", "30d", *data)
    machines.wait(lambda: bonfire("sweep", "list", *address, BONFIRE_TOKEN=short).returncode == 2)
    output("sweep", "list", *address, BONFIRE_TOKEN=long)
    rows = {row.split()[0]: row for row in output("token", "list", *data).splitlines()}
    assert "expired" in rows["short"] and "expired" not in rows["long"]
    assert bonfire("token", "create", "now", "--role", "read", "--expires", "0s", *data).returncode == 2


def test_local_commands_leave_the_token_file_alone(machines):
    machines.start(0)
    machines.wait(lambda: "bonfire worker" in machines.log(0))
    machines.stop(0)
    token, data = machines.token(0), ["--data", machines.data(0)]
    output("sweep", "list", *data)
    machines.spawn("open", "open", "--print", *data)
    machines.wait(lambda: "Ctrl-C" in machines.log("open"))
    # These use the coordinator of the other command.
    output("sweep", "list", *data)
    assert "try again when it has ended" in bonfire("token", "rotate", *data).stderr
    assert "." in token and machines.token(0) == token


@pytest.mark.parametrize("other", ["localhost", "127.0.0.1"])
def test_a_coordinator_that_is_named_twice_is_refused(tmp_path, other):
    port, second = free_ports(2)
    join = f"127.0.0.1:{port},{other}:{port},127.0.0.1:{second}"
    refused = bonfire("coordinator", "--listen", f"127.0.0.1:{port}", "--join", join, "--data", tmp_path / "data")
    assert refused.returncode == 2 and f"twice, as 127.0.0.1:{port} and as {other}:{port}" in refused.stderr


def test_a_renamed_coordinator_gets_advice_that_works(machines):
    machines.start_three()
    machines.stop(2)
    machines.ports[2] = free_ports(1)[0]
    machines.join[2] = machines.address(2)
    (machines.folder / "2.log").unlink()
    machines.start(2, machines.join)
    machines.wait(lambda: "new data directory" in machines.log(2))
    assert "anew" not in machines.log(2)
    machines.stop(2)
    machines.data(2).rename(machines.folder / "old")
    machines.start(2, machines.join)
    machines.wait(lambda: machines.running(machines.token(0)) == 3)


def test_used_up_connections_are_named_once(machines):
    # The soft limit is raised to the hard one, of which a quarter is reserved.
    machines.start(0, preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (100, 400)))
    host, port = machines.address(0).split(":")
    context = ssl.create_default_context(cafile=machines.data(0) / "authority.pem")
    held = [context.wrap_socket(socket.create_connection((host, int(port))), server_hostname=host) for _ in range(300)]
    reason = "too many connections (300): raise its limit of 400 open files"
    for place in ([], ["--coordinator", machines.address(0)]):
        refused = bonfire("fleet", "list", "--data", machines.data(0), *place)
        assert refused.returncode == 4 and reason in refused.stderr and "next:" not in refused.stderr
    assert machines.log(0).count(reason) == 1
    for connection in held:
        connection.close()
    machines.wait(lambda: bonfire("fleet", "list", "--data", machines.data(0)).returncode == 0)
