"""A MariaDB server of a test's own, which wants a password."""

import os
import shutil
import socket
import subprocess
from contextlib import contextmanager

from postgres import place
from support import needs
from support.waiting import wait_until

PASSWORD = "not told"


@contextmanager
def database(*arguments: str):
    """Gives its address and a way to ask it, until the end of the block."""
    server = needs.program("mariadbd")
    folder, user, port = place("bonfire-mariadb-", "mysql")
    data, door = folder / "data", folder / "door"
    make = ["mariadb-install-db", "--no-defaults", f"--datadir={data}", "--auth-root-authentication-method=normal"]
    subprocess.run(make, check=True, capture_output=True, user=user)
    listen = [f"--port={port}", "--bind-address=127.0.0.1", f"--socket={door}", f"--pid-file={folder / 'pid'}"]
    with (folder / "log").open("w") as log:
        command = [server, "--no-defaults", f"--datadir={data}", *listen, *arguments]
        process = subprocess.Popen(command, stdout=log, stderr=log, user=user)

    def ask(sql: str) -> None:
        command = ["mariadb", "--no-defaults", f"--socket={door}", "-u", "root", "-e", sql]
        # A test may have set the reader's password.
        environment = {name: value for name, value in os.environ.items() if name != "MYSQL_PWD"}
        done = subprocess.run(command, capture_output=True, text=True, env=environment)
        assert done.returncode == 0, done.stderr

    def listens() -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(door)) == 0

    try:
        wait_until(listens, process=process, details=(folder / "log").read_text)
        ask(f"create database shop; create user reader@'127.0.0.1' identified by '{PASSWORD}'")
        ask("grant select on shop.* to reader@'127.0.0.1'")
        yield f"mysql://reader@127.0.0.1:{port}/shop", ask
    finally:
        process.terminate()
        process.wait(60)
        shutil.rmtree(folder)
