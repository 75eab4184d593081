"""A PostgreSQL server of a test's own, which wants a password."""

import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from support import needs
from support.ports import free_ports

PASSWORD = "not told"


def programs() -> Path:
    """The folder of the server's programs. There may be other versions, of which only the client is installed."""
    return Path(needs.program("initdb")).resolve().parent


class Database:
    """Where it listens, and ways to ask it."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.url = f"postgres://owner@127.0.0.1:{port}/postgres"

    def command(self) -> list[str]:
        place = ["-h", "127.0.0.1", "-p", str(self.port), "-U", "owner", "-d", "postgres"]
        return [str(programs() / "psql"), *place, "-v", "ON_ERROR_STOP=1", "-qAt"]

    def ask(self, sql: str) -> str:
        """What a statement answers."""
        command = [*self.command(), "-c", sql]
        done = subprocess.run(command, check=True, capture_output=True, text=True, env={"PGPASSWORD": PASSWORD})
        return done.stdout

    @contextmanager
    def session(self):
        """A connection that stays, and that runs what it is given."""
        pipe = subprocess.PIPE
        environment = {"PGPASSWORD": PASSWORD}
        with subprocess.Popen(self.command(), stdin=pipe, stdout=pipe, text=True, env=environment) as process:

            def run(sql: str) -> None:
                process.stdin.write(f"{sql}\nselect 'done';\n")
                process.stdin.flush()
                while process.stdout.readline().strip() != "done":
                    assert process.poll() is None

            yield run
            process.stdin.close()


def place(prefix: str, owner: str) -> tuple[Path, str | None, int]:
    """A folder for a server, who has to run it (root may not), and a free port."""
    folder = Path(tempfile.mkdtemp(prefix=prefix))
    user = owner if os.getuid() == 0 else None
    if user:
        shutil.chown(folder, user)
    return folder, user, free_ports(1)[0]


@contextmanager
def database():
    """Runs until the end of the block."""
    needs.program("initdb")
    folder, user, port = place("bonfire-postgres-", "postgres")
    secret = folder / "secret"
    secret.write_text(PASSWORD)
    if user:
        shutil.chown(secret, user)
    data = folder / "data"

    def run(program: str, *arguments: str | Path) -> None:
        command = [programs() / program, *arguments]
        subprocess.run(command, check=True, capture_output=True, user=user, cwd=folder)

    run("initdb", "-D", data, "-U", "owner", "--auth", "scram-sha-256", "--pwfile", secret)
    # While autovacuum analyses a table, bonfire would leave the newest rows for the next update.
    options = f"-p {port} -k {folder} -c listen_addresses=127.0.0.1 -c autovacuum=off"
    run("pg_ctl", "-D", data, "-o", options, "-l", folder / "log", "-w", "start")
    try:
        yield Database(port)
    finally:
        run("pg_ctl", "-D", data, "-m", "immediate", "stop")
        shutil.rmtree(folder)
