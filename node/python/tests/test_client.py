import io
import os
import pickle
import socket
import tarfile
import threading
from contextlib import contextmanager

import psutil
import pytest
from conftest import until

import starling
from starling import _transport


def test_the_daemon_is_selected_as_by_the_command_line(tmp_path, monkeypatch):
    def found(api=None, data_dir=None):
        endpoint = _transport.find_endpoint(api, None, data_dir)
        return endpoint.address, endpoint.token

    system, users = tmp_path / "system", tmp_path / "starling"
    monkeypatch.setattr(_transport, "SYSTEM_DATA_DIR", system)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    assert found() == (users / "api.sock", None)
    system.mkdir()
    assert found() == (system / "api.sock", None)
    users.mkdir()
    assert found() == (users / "api.sock", None)
    monkeypatch.setenv("STARLING_DATA_DIR", str(system))
    assert found() == (system / "api.sock", None)
    (system / "api.token").write_text("from-file\n")
    monkeypatch.setenv("STARLING_API", "http://[::1]:7700/")
    assert found() == (("::1", 7700), "from-file")
    assert found(data_dir=users) == (users / "api.sock", None)
    monkeypatch.setenv("STARLING_API_TOKEN", "from-variable")
    assert found("localhost:1", users) == (("localhost", 1), "from-variable")
    for address in ("localhost", "https://localhost:7700", "localhost:70000"):
        with pytest.raises(ValueError, match="HOST:PORT"):
            found(address)


def test_tcp_needs_the_token(shared):
    node = shared.nodes[0]
    job = node.client.submit(["true"])
    listening = [it.laddr.port for it in psutil.Process(node.daemon.pid).net_connections() if it.status == "LISTEN"]
    others = str(node.client.request("GET", "/v1/nodes"))
    [port] = [port for port in listening if f"/tcp/{port}" not in others]
    assert starling.Client(f"127.0.0.1:{port}", data_dir=node.dir).wait(job).succeeded == 1
    with pytest.raises(starling.UnauthorizedError, match="invalid bearer token"):
        starling.Client(f"127.0.0.1:{port}", token="wrong").job(job)


def test_a_long_socket_path_works(shared, tmp_path):
    link = tmp_path / ("d" * 120)
    link.symlink_to(shared.nodes[0].dir)
    assert starling.Client(data_dir=link).request("GET", "/v1/nodes")["items"]


def test_errors_have_types_and_remedies(client, tmp_path):
    with pytest.raises(starling.TransportError, match="starling up"):
        starling.Client(data_dir=tmp_path).job("any")
    with pytest.raises(starling.NotFoundError):
        client.job("no such/job?")
    with pytest.raises(starling.InvalidError) as error:
        client.submit(["true"], memory="much")
    assert pickle.loads(pickle.dumps(error.value)).field == "memory"
    with pytest.raises(starling.InvalidError, match="colour"):
        client.submit(["true"], colour="red")
    with pytest.raises(TypeError, match="list"):
        client.submit("echo hello")
    with pytest.raises(FileNotFoundError):
        client.submit(["true"], files=[tmp_path / "missing"])
    with pytest.raises(ValueError, match="outside"):
        client.submit(["true"], files={"../x": b""})
    with pytest.raises(ValueError, match="two files"):
        client.submit(["true"], files=["a/x", "b/x"])


def test_files_go_in_and_results_come_out(client, tmp_path):
    tools = tmp_path / "tools"
    tools.mkdir()
    (tools / "copy").write_text('#!/bin/sh\nmkdir out; cp "a b\'ü" out/$STARLING_INDEX\n')
    (tools / "copy").chmod(0o755)
    os.link(tools / "copy", tools / "same")
    data = os.urandom(300_000)
    job = client.submit(["tools/same"], files={"tools": tools, "a b'ü": data}, count=2, collect=["out/*"])
    client.wait(job)
    assert client.results(job, 1) == {"out/1": data}
    into = tmp_path / "results"
    assert sorted(client.collect(job, into)) == [into / f"{job}.0/out/0", into / f"{job}.1/out/1"]
    for _ in range(2):
        assert [path.read_bytes() for path in client.collect(job, into, merge=True)] == [data, data]
    (into / "out/0").write_text("mine")
    with pytest.raises(FileExistsError):
        client.collect(job, into, merge=True)
    assert (into / "out/0").read_text() == "mine"
    assert sorted(path.name for path in (into / "out").iterdir()) == ["0", "1"]


def test_retry_runs_the_failed_tasks(client, tmp_path):
    script = 'echo >>"$0/runs"; test $STARLING_INDEX != 1 || test -e "$0/fixed"'
    job = client.submit(["sh", "-c", script, tmp_path], count=3, name="flaky", project="lab")
    with pytest.raises(starling.JobFailedError, match=r"2 succeeded, 1 failed.*task 1") as error:
        client.wait("lab/flaky")
    assert [task.exit_code for task in error.value.job.tasks] == [0, 1, 0]
    (tmp_path / "fixed").touch()
    assert client.retry(job) == 1
    assert client.wait(job).succeeded == 3
    assert (tmp_path / "runs").read_text() == "\n" * 4


def test_logs_follow_a_task_until_it_is_stopped(client):
    job = client.submit(["sh", "-c", r"printf '\377' >&2; exec sleep 600"])
    assert next(client.logs(job, follow=True)) == starling.LogChunk(0, "err", b"\xff")
    with pytest.raises(TimeoutError):
        client.wait(job, timeout=0.05)
    client.stop(job, 0)
    assert client.wait(job, check=False).stopped == 1
    client.stop(job)


def test_a_pool_removes_the_chosen_worker_and_scales_to_zero(client):
    with starling.Pool(["sleep", "600"], client=client) as pool:

        def running():
            return [task for task in client.job(pool.job).tasks if task.state == "running"]

        pool.scale(3)
        first, *others = until(lambda: len(found := running()) == 3 and found)
        pool.scale(2, remove=[first])
        assert [task for task in pool.tasks() if task.is_placed] == others
        until(lambda: running() == others)
        pool.scale(0)
        until(lambda: not running())
    with pytest.raises(starling.ClosedError):
        pool.scale(1)


@contextmanager
def responding(directory, response):
    """A client of a server that sends one fixed response."""

    def serve():
        with server.accept()[0] as connection:
            connection.recv(1 << 16)
            connection.sendall(response)

    with socket.create_server(str(directory / "api.sock"), family=socket.AF_UNIX) as server:
        threading.Thread(target=serve, daemon=True).start()
        yield starling.Client(data_dir=directory)


@pytest.mark.parametrize(("name", "size"), [("../outside", None), ("truncated", 2000)])
def test_damaged_results_write_nothing(tmp_path_factory, name, size):
    directory = tmp_path_factory.mktemp("bad")
    member = tarfile.TarInfo(name)
    member.size = 5000
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as output:
        output.addfile(member, io.BytesIO(bytes(member.size)))
    response = b"HTTP/1.1 200 OK\r\n\r\n" + archive.getvalue()[:size]
    with responding(directory, response) as client, pytest.raises(starling.TransportError):
        client.collect("job", directory / "into")
    assert not [path for path in directory.rglob("*") if path.is_file()]


def test_a_broken_log_stream_is_an_error(tmp_path_factory):
    response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n\n\r\n"
    with responding(tmp_path_factory.mktemp("bad"), response) as client, pytest.raises(starling.TransportError):
        client.output("job")


def test_a_users_token_works_over_tls_with_pinned_keys(shared, monkeypatch):
    access = {"role": "deployer", "projects": ["lab"], "allow": ["processes"]}
    added = shared.client.request("POST", "/v1/users", {"name": "driver", "access": access, "token": True})
    secret, first, *_ = added["credential"].split(",")
    key, address = first.split("@")
    monkeypatch.setenv("STARLING_API_TOKEN", f"{secret},{key}@127.0.0.1:1+{address}")
    client = starling.Client()
    assert client.wait(client.submit(["cat", "a"], files={"a": b"text"}, project="lab")).succeeded == 1
    with pytest.raises(starling.StarlingError, match="may not use project"):
        client.submit(["true"], project="bank")
    with pytest.raises(starling.TransportError, match="not that of a node in the token"):
        starling.Client(token=f"{secret},{'0' * 52}@{address}").request("GET", "/v1/nodes")


def test_a_request_waits_while_the_daemon_reloads(shared, tmp_path, monkeypatch):
    marker, client = tmp_path / "reload", starling.Client(data_dir=tmp_path)

    def finish_reload(_seconds):
        (tmp_path / "api.sock").symlink_to(shared.nodes[0].dir / "api.sock")
        marker.unlink()

    monkeypatch.setattr(_transport.time, "sleep", finish_reload)
    for text, modified in (("the reload failed", None), ("", (0, 0))):
        marker.write_text(text)
        os.utime(marker, modified)
        with pytest.raises(starling.TransportError, match="starling up"):
            client.request("GET", "/v1/nodes")
    marker.touch()
    assert client.request("GET", "/v1/nodes")["items"]
