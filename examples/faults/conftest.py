"""Starts Redis and PostgreSQL once for each worker. All workers use the same names and ports."""

import glob
import os
import signal
import subprocess

import pytest

# Debian and Ubuntu keep the server's programs off the PATH.
os.environ["PATH"] += "".join(f":{folder}" for folder in sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True))


@pytest.fixture(scope="session", autouse=True)
def redis_server(appswitch_session):
    appswitch_session.start(["redis-server", "--protected-mode", "no", "--save", ""], name="cache", ready=6379)


@pytest.fixture(scope="session", autouse=True)
def postgres_server(appswitch_session, tmp_path_factory):
    data = tmp_path_factory.mktemp("postgres")
    subprocess.run(["initdb", "--username=postgres", "--no-locale", "--no-sync", data], check=True)
    (data / "pg_hba.conf").write_text("host all all all trust\n")
    appswitch_session.start(
        ["postgres", "-D", data, "-c", "listen_addresses=*", "-c", "unix_socket_directories="],
        name="db",
        health="cmd:pg_isready --host localhost --username postgres",  # it listens before it accepts queries
        stop_signal=signal.SIGINT,  # after SIGTERM, it would wait for its clients
    )
