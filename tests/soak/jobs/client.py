"""What a user does on a laptop: starts Jupyter in a job, runs a cell, and then loses the terminal."""

import json
import os
import re
import subprocess
import sys
import time
import urllib.request

import websocket

BONFIRE = sys.argv[1]
master, slave = os.openpty()
command = [BONFIRE, "run", "-it", "--here", "--", "jupyter", "server", "--allow-root", "--port=8888"]
job = subprocess.Popen(command, stdin=slave, stdout=subprocess.PIPE, text=True)
token = next(found[1] for line in job.stdout if (found := re.search(r"token=(\w+)", line)))
forward = subprocess.Popen([BONFIRE, "trial", "forward", "last/0", "9000:8888"], stdout=subprocess.PIPE)
forward.stdout.readline()

kernel = json.load(urllib.request.urlopen(f"http://127.0.0.1:9000/api/kernels?token={token}", b"{}"))["id"]
channels = websocket.create_connection(f"ws://127.0.0.1:9000/api/kernels/{kernel}/channels?token={token}")
header = {"msg_id": "1", "msg_type": "execute_request", "session": "1", "version": "5.3"}
cell = {"code": "import os; os.getpid()", "silent": False}
channels.send(json.dumps({"header": header, "parent_header": {}, "metadata": {}, "content": cell, "channel": "shell"}))
pid = next(one["content"]["data"]["text/plain"] for one in map(json.loads, channels) if "data" in one["content"])
assert os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net")

job.kill()
since = time.monotonic()
assert forward.wait() == 0
assert time.monotonic() - since > 100 and not os.path.exists(f"/proc/{pid}")
log = subprocess.check_output([BONFIRE, "trial", "logs", "last/0"], text=True)
assert "its client has gone" in log and token not in log
print("a cell has run on the worker, and the job has ended without its client")
