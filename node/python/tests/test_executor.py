import os
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import BrokenExecutor, wait

import cloudpickle
import pytest
from conftest import processes_of, until

import starling
from starling import _executor, _pool, _transport

cloudpickle.register_pickle_by_value(sys.modules[__name__])


def node_name():
    return os.environ["STARLING_NODE"]


def block(directory):
    """Records the start, and waits for the file `finish`."""
    (directory / f"started-{node_name()}-{os.environ['STARLING_INDEX']}").touch()
    while not (directory / "finish").exists():
        time.sleep(0.02)
    return node_name()


def starts(directory):
    return [path.name.split("-")[1] for path in directory.glob("started-*")]


def test_results_of_small_and_large_calls(client):
    data = os.urandom(1 << 20)
    with starling.Executor(client=client, files={"helper.py": b"VALUE = 7"}, env={"A": "b"}) as executor:
        assert list(executor.map(pow, range(7), [2] * 9, chunksize=3)) == [n * n for n in range(7)]
        results = executor.map(set, ["a", "b"])
        first = weakref.ref(next(results))
        assert first() is None, "map keeps a result alive"
        assert list(results) == [{"b"}]
        assert executor.submit(lambda data: data[::-1], data=data).result() == data[::-1]
        assert executor.submit(lambda: (__import__("helper").VALUE, os.environ["A"])).result() == (7, "b")
        job = client.job(executor.job)
        assert (job.state, job.starting, job.running) == ("active", 0, 0)
    assert client.wait(executor.job, check=False).state == "stopped"
    with pytest.raises(RuntimeError, match="shutdown"):
        executor.submit(print)


def test_a_failed_call_affects_only_its_future(client):
    class UnloadableError(Exception):
        def __init__(self, first, second):
            super().__init__(first)

    def raise_(make):
        raise make()

    def crash():
        print("last output")
        os._exit(3)

    with starling.Executor(client=client) as executor:
        with pytest.raises(TypeError, match="pickle"):
            executor.submit(print, threading.Lock())
        raised = executor.submit(raise_, lambda: KeyError("k"))
        unloadable = executor.submit(raise_, lambda: UnloadableError(1, 2))
        unpicklable = executor.submit(lambda: threading.Lock())
        crashed = executor.submit(crash)
        good = executor.submit(abs, -1)
    assert repr(raised.exception()) == "KeyError('k')"
    assert "in raise_" in str(raised.exception().__cause__)
    assert "UnloadableError" in str(unloadable.exception().__cause__)
    assert isinstance(unpicklable.exception(), TypeError)
    with pytest.raises(starling.TaskFailedError, match=r"3\nlast output"):
        crashed.result()
    assert good.result() == 1


def test_a_missing_interpreter_is_reported(client):
    with starling.Executor(client=client, python="/no/python") as executor:
        future = executor.submit(print)
    with pytest.raises(starling.TaskFailedError, match="set `python`"):
        future.result()


def test_cancelled_calls_never_start(client, tmp_path):
    executor = starling.Executor(1, client=client)
    running, cancelled, queued = (executor.submit(block, tmp_path) for _ in range(3))
    until(lambda: starts(tmp_path))
    assert not running.cancel()
    assert cancelled.cancel()
    assert wait([cancelled], timeout=0).done
    executor.shutdown(wait=False, cancel_futures=True)
    assert queued.cancelled()
    (tmp_path / "finish").touch()
    executor.shutdown()
    assert [running.result()] == starts(tmp_path)


def test_ctrl_c_stops_running_calls(client, tmp_path):
    with pytest.raises(KeyboardInterrupt), starling.Executor(client=client) as executor:
        future = executor.submit(block, tmp_path)
        until(lambda: starts(tmp_path))
        raise KeyboardInterrupt
    assert isinstance(future.exception(), starling.ClosedError)
    until(lambda: not processes_of(executor.job))


@pytest.mark.parametrize(("seconds", "end", "output"), [(0, "", "True"), (600, "raise KeyboardInterrupt", "False")])
def test_a_program_waits_for_its_calls_unless_it_is_interrupted(shared, seconds, end, output):
    program = f"""
import starling, sys, time
future = starling.Executor(client=starling.Client(data_dir=sys.argv[1])).submit(time.sleep, {seconds})
future.add_done_callback(lambda it: time.sleep(0.2) or print(not it.cancelled() and not it.exception()))
{end}
"""
    done = subprocess.run([sys.executable, "-c", program, shared.nodes[0].dir], capture_output=True, text=True)
    assert done.stdout.strip() == output


def test_a_stopped_job_breaks_the_executor(client, tmp_path):
    with starling.Executor(1, client=client) as executor:
        futures = [executor.submit(block, tmp_path) for _ in range(2)]
        until(lambda: starts(tmp_path))
        client.stop(executor.job)
        assert all(isinstance(future.exception(), BrokenExecutor) for future in futures)
        with pytest.raises(starling.ClosedError, match="was stopped"):
            executor.submit(print)


@pytest.mark.parametrize("number", ["0", "1"])
def test_declined_nodes_run_nothing(client, number):
    with starling.Executor(client=client, accept=lambda offer: offer.labels["number"] == number) as executor:
        futures = [executor.submit(node_name) for _ in range(4)]
    assert {future.result() for future in futures} == {f"n{number}"}


def test_an_error_in_accept_fails_the_futures(client):
    with starling.Executor(client=client, accept=lambda offer: offer.labels["missing"]) as executor:
        assert isinstance(executor.submit(print).exception().__cause__, KeyError)


def test_a_call_outlasts_keep_alive(client):
    with starling.Executor(client=client, keep_alive=2) as executor:
        assert executor.submit(time.sleep, 3).result() is None


def test_a_full_job_is_replaced(client, monkeypatch):
    monkeypatch.setattr(_executor, "MAX_LAUNCHES", 2)
    with starling.Executor(client=client) as executor:
        first = executor.job
        assert list(executor.map(abs, range(5))) == list(range(5))
    assert client.wait(first, check=False).succeeded == 2


def test_a_launch_runs_once_if_its_response_is_lost_or_its_offer_expires(shared, tmp_path):
    class Unreliable(starling.Client):
        requests = 0

        def launch(self, offer, *args, **options):
            self.requests += 1
            if self.requests == 1:
                self.decline(offer, avoid=0)
            super().launch(offer, *args, **options)
            raise starling.TransportError("lost")

    (tmp_path / "finish").touch()
    with starling.Executor(client=Unreliable(data_dir=shared.nodes[0].dir)) as executor:
        assert [executor.submit(block, tmp_path).result()] == starts(tmp_path)


@pytest.mark.parametrize("retries", [0, 1])
def test_a_preempted_call_is_repeated(client, tmp_path, retries):
    cpu = client.request("GET", "/v1/nodes")["items"][0]["capacity"]["cpu_millis"] * 0.6 / 1000
    keys = {"request": {"cpu": cpu}, "constraints": ["name=n1"]}
    with starling.Executor(client=client, retries=retries, **keys) as executor:
        future = executor.submit(block, tmp_path)
        until(lambda: starts(tmp_path))
        client.wait(client.submit(["touch", tmp_path / "finish"], priority="service", **keys))
    assert len(starts(tmp_path)) == 1 + retries
    assert future.result() == "n1" if retries else isinstance(future.exception(), starling.TaskLostError)


def test_an_unreachable_daemon_fails_the_futures(fleet, tmp_path, monkeypatch):
    monkeypatch.setattr(_transport, "RETRY_TIMEOUT", 0.2)
    monkeypatch.setattr(_pool, "STOP_RETRY_TIMEOUT", 0)
    with starling.Executor(client=fleet.start(1).client) as executor:
        future = executor.submit(block, tmp_path)
        until(lambda: starts(tmp_path))
        fleet.nodes[0].kill()
    # A request that the dying daemon had accepted fails with the second message.
    with pytest.raises(starling.ClosedError, match=r"cannot connect|request to the daemon .* failed"):
        future.result()


@pytest.mark.long
def test_a_call_is_repeated_after_its_node_is_killed(fleet, tmp_path):
    fleet.start(3)
    with starling.Executor(client=fleet.client, constraints=["name!=n0"]) as executor:
        future = executor.submit(block, tmp_path)
        [first] = until(lambda: starts(tmp_path))
        fleet.node(first).kill()
        (tmp_path / "finish").touch()
        assert future.result() != first


@pytest.mark.long
def test_calls_survive_a_restart_of_the_daemon(fleet):
    [node, *_] = fleet.start(3).nodes
    with starling.Executor(client=fleet.client) as executor:
        futures = [executor.submit(lambda n: time.sleep(0.2) or n, n) for n in range(60)]
        futures[10].result()
        node.kill()
        until(lambda: fleet.nodes[1].alive() == 2)
        node.start()
        assert [future.result() for future in futures] == list(range(60))
