"""Stands in for `systemctl` on the machines of `machines.py`.

It runs the command lines of the installed unit as its user, with a read-only /etc, and waits for the notification
of readiness. It neither restarts a service nor filters its system calls.
"""

import os
import re
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

FILES = [Path(prefix, "systemd/system/chinwag.service") for prefix in ("/etc", "/usr/lib")]
UNIT = dict(re.findall(r"^(\w+)=(.*)", next(filter(Path.exists, FILES)).read_text(), re.M))
PID = Path("/run/pid")
NOTIFY = Path("/run/notify")
JOURNAL = Path("/var/journal")


def start():
    NOTIFY.unlink(missing_ok=True)
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notifications.bind(str(NOTIFY))
    NOTIFY.chmod(0o777)

    script = """
        test -d {ReadWritePaths}
        mount -n -o remount,bind,ro /etc
        umask {UMask}; cd /; exec sudo -u {User} {ExecStart}""".format_map(UNIT)
    with JOURNAL.open("w") as journal:
        service = subprocess.Popen(["unshare", "-m", "sh", "-ec", script], stdout=journal, stderr=journal,
                                   env={"PATH": os.environ["PATH"], "NOTIFY_SOCKET": str(NOTIFY)})

    while service.poll() is None:
        if select.select([notifications], [], [], 0.05)[0] and b"READY=1" in notifications.recv(4096):
            PID.write_text(str(service.pid))
            # The service goes on to report its status.
            subprocess.Popen(["cat"], stdin=notifications, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            return
    sys.exit(JOURNAL.read_text())


def stop(how):
    if PID.exists():
        service = os.pidfd_open(int(PID.read_text()))
        signal.pidfd_send_signal(service, how)
        assert select.select([service], [], [], int(UNIT["TimeoutStopSec"]))[0], "the service does not stop in time"
        PID.unlink()


match sys.argv[1:]:
    case ["daemon-reload"]:
        pass
    case ["start", "chinwag"] | ["enable", "--now", "chinwag"]:
        start()
    case ["stop", "chinwag"] | ["disable", "--now", "chinwag"]:
        stop(signal.SIGTERM)
    case ["restart", "chinwag"]:
        stop(signal.SIGTERM)
        start()
    case ["reload", "chinwag"]:
        subprocess.run(["sudo", "-u", UNIT["User"], *UNIT["ExecReload"].replace("$MAINPID", PID.read_text()).split()],
                       check=True)
    case ["kill", "chinwag"]:
        stop(signal.SIGKILL)
    case other:
        sys.exit(f"systemctl.py does not know {other}")
