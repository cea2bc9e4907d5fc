"""Runs the examples of docs/batch/python.md and of the README."""

import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest
import yaml
from conftest import TIMEOUT, processes_of, until

ROOT = Path(__file__).parents[3]
GUIDE, RAY = (ROOT / "docs/batch/python.md").read_text().split("\n## Ray\n")
# Ray finds its own address through the route to a public DNS server, even if the address is specified.
LOOPBACK_ONLY = """
from ray._private import services
services.node_ip_address_from_perspective = lambda *_: "127.0.0.2"
"""


def examples(text):
    """Returns each Python block, with the text block after it as its expected output."""
    return re.findall(r"^```python\n(.*?)^```\n(?:```text\n(.*?)^```\n)?", text, re.M | re.S)


def run(code, expected, directory, env):
    command = [sys.executable, "-c", code]
    done = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    assert expected in done.stdout
    return done


EXAMPLES = examples(GUIDE + (ROOT / "node/python/README.md").read_text())


@pytest.mark.parametrize(("code", "expected"), EXAMPLES, ids=map(str, range(len(EXAMPLES))))
def test_example(shared, tmp_path, code, expected):
    done = run(code, expected, tmp_path, {**os.environ, "STARLING_DATA_DIR": str(shared.nodes[0].dir)})
    assert "Traceback" not in done.stderr, done.stderr


@pytest.mark.long
def test_rays_autoscaler(fleet):
    if [name for _, name in socket.if_nameindex() if psutil.net_if_stats()[name].isup] != ["lo"]:
        assert not os.environ.get("STARLING_NO_SKIPS")
        pytest.skip("Ray uses fixed ports on all interfaces, so it needs the network namespace of `.ci/python long`")
    client = fleet.start(2).client
    # Ray's socket paths must be short.
    with tempfile.TemporaryDirectory(prefix="ray") as home:
        examples_dir = Path(home, "node/python/examples")
        examples_dir.mkdir(parents=True)
        configuration = yaml.safe_load((ROOT / "node/python/examples/ray.yaml").read_text())
        configuration |= {"idle_timeout_minutes": 0.1}
        configuration["available_node_types"]["worker"]["max_workers"] = 2
        keys = configuration["provider"]["pools"]["worker"]["job"]
        keys |= {"keep_alive": 5, "env": {"PYTHONPATH": str(examples_dir), "HOME": home}}
        (examples_dir / "ray.yaml").write_text(yaml.safe_dump(configuration))
        (examples_dir / "sitecustomize.py").write_text(LOOPBACK_ONLY)
        (examples_dir / "ray_provider.py").symlink_to(ROOT / "node/python/examples/ray_provider.py")
        env = {
            **os.environ,
            "HOME": home,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "STARLING_DATA_DIR": str(fleet.nodes[0].dir),
            "RAY_TMPDIR": home,
            "RAY_USAGE_STATS_ENABLED": "0",
            "PYTHONPATH": str(examples_dir),
            "AUTOSCALER_UPDATE_INTERVAL_S": "1",
        }
        # The commands write ~/ray_bootstrap_config.yaml. Without it, Ray's head queries cloud metadata services.
        variables, start = re.findall(r"^```sh\n(.*?)^```", RAY.replace("192.168.1.10", "127.0.0.2"), re.M | re.S)
        env |= dict(word.split("=") for word in variables.split()[1:])
        with subprocess.Popen(["sh", "-ec", start], cwd=home, env=env, start_new_session=True) as head:
            try:
                job = until(lambda: head.poll() or client.request("GET", "/v1/jobs")["items"])[0]["id"]
                [(code, expected)] = examples(RAY.replace("192.168.1.10", "127.0.0.2"))
                run(code, expected, home, env)
                until(lambda: client.output(job).count("Ray runtime started") == 2, timeout=20)
                until(lambda: not client.job(job).running and not processes_of(job))
                run(code, expected, home, env)
                assert "Traceback" not in client.output(job)
            except BaseException:
                print(*(log.read_text()[-5000:] for log in Path(home).glob("ray/session_latest/logs/monitor.*")))
                raise
            finally:
                for process in psutil.Process(head.pid).children(recursive=True):
                    process.send_signal(signal.SIGKILL)
                head.kill()
        until(lambda: client.job(job).state == "stopped" and not processes_of(job))
