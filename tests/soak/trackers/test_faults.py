"""After any outage, MLflow's server has each run and value of the main example once."""

import os
import random
import signal
import time
from collections import Counter

import pytest

from support.coordinators import coordinators
from support.mlflow_servers import check_sweep, gateway, mlflow_server, no_fault
from support.paths import ROOT
from support.waiting import wait_until


def lose_some(draw, lost):
    def fault(call, body, forward):
        chance = draw.random()
        if chance < 0.02:
            lost["requests"] += 1
            return None
        answer = forward()
        if chance < 0.08:
            lost[call] += 1
            return None
        return answer

    return fault


@pytest.mark.parametrize("seed", range(int(os.environ.get("BONFIRE_TRACKER_SEEDS", "3"))))
def test_each_run_and_value_arrives_once(tmp_path, seed):
    draw, lost = random.Random(seed), Counter()
    with mlflow_server(tmp_path) as server, gateway(server) as door:
        door.fault = lose_some(random.Random(seed), lost)
        flags = ["--mlflow", door.url]
        with coordinators(tmp_path, more=flags) as fleet:

            def kill_server():
                server.kill()
                server.start()

            def freeze_server():
                # Requests time out, and the server still works on them afterwards.
                server.signal(signal.SIGSTOP)
                time.sleep(35)
                server.signal(signal.SIGCONT)

            def kill_leader():
                fleet.kill(leader := fleet.leader())
                fleet.start(leader, *flags)
                fleet.wait()

            def freeze_leader():
                fleet.pause(fleet.leader())
                fleet.wait()

            def kill_worker():
                wait_until(lambda: any(trial["state"] == "running" for trial in document()["trials"]))
                fleet.others[-1].kill()
                fleet.worker(f"worker-{len(fleet.others)}")

            def document():
                fleet.leader()
                return fleet.json("sweep", "show", sweep)

            fleet.worker("worker-0")
            sweep = fleet.json("sweep", "submit", ROOT / "configs/digits.yaml")["sweep"]

            # The other faults last long, and could come after the end of the training.
            kill_worker()
            faults = [kill_server, freeze_server, kill_leader, kill_leader, freeze_leader]
            for fault in draw.sample(faults, len(faults)):
                time.sleep(draw.uniform(1, 5))
                fault()

            wait_until(lambda: document()["mlflow"]["complete"], 900, details=lambda: document()["mlflow"])
            door.fault = no_fault
            runs = check_sweep(fleet.json, server, sweep, restarted=True)
            assert len(runs) == 37 and runs[sweep].info.status == "FINISHED"
            assert sum(lost.values()) > 0
            print(f"lost: {dict(lost)}")
