"""Follows docs/operate/deployment.md on several machines, and then tries the mistakes that could create several clusters.

    machines.py            installs the debug build in the manual way
    machines.py PACKAGE    installs the Debian package, which needs root. In place of the mistakes, it tries the
                           upgrade and the removal of the package, and the advice of docs/operate/backups.md

A machine is a network namespace with its own /etc, /var and /run. The config file and the commands come from the
page, and `systemctl.py` stands in for systemd. Without root, this runs in a user namespace, which has only one user,
so the permissions of files are then not tested. BOOK can name another copy of the repository, whose pages to follow.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby, product
from pathlib import Path

import pages as book
from run import PROGRAMS, ROOT, agrees

PAGE = "docs/operate/deployment.md"
BOOK = os.environ.get("BOOK", ROOT)
TEXT = Path(BOOK, PAGE).read_text()
CONFIG, READ_REPLICAS = re.findall(r"```toml\n(.*?)```", TEXT, re.S)
# The API lets us read the value of one replica. The page offers it only with tokens, which these machines need not.
if "\napi = " not in CONFIG:
    CONFIG += 'api = "8080"\n'
BACKUPS_PAGE = "docs/operate/backups.md"
INIT = next(command.text for command in book.parse(PAGE, TEXT, sys.exit) if "chinwag init" in command.text)
CONFIG_PATH = INIT.split()[-1]
DATA = re.search(r'data_dir = "(.*)"', CONFIG)[1]
START = "systemctl start chinwag"
READ = "curl -fs localhost:8080/v1/kv/door | grep open"
NAMES = ["paris", "ohio", "tokyo", "lima", "desk"]

# Seconds for one command.
TIMEOUT = 60


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


class Machine:
    """All machines share the working directory, which stands for the copying of files between them."""

    def __init__(self, name):
        self.name = name
        self.address = f"{name}.example.net:4001"
        holder = subprocess.Popen(["unshare", "-nm", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        holder.stdout.readline()
        self.enter = ["nsenter", "-t", str(holder.pid), "-n", "-m", "env", "-C", os.getcwd(), f"NAME={name}"]

        shell(f"ip link add {name} type veth peer eth0 netns {holder.pid}; ip link set {name} master lan up")
        self.run(f"""
            ip link set lo up; ip link set eth0 up; ip address add 10.7.0.{NAMES.index(name) + 1}/24 dev eth0
            mkdir -p {name}/etc/systemd/system {name}/var/lib {name}/run/systemd/system
            for file in passwd group login.defs alternatives ld.so.cache; do
                [ ! -e /etc/$file ] || cp -r /etc/$file {name}/etc
            done
            sed -i /^chinwag:/d {name}/etc/passwd {name}/etc/group
            for directory in etc var run; do mount -n --bind {name}/$directory /$directory; done""")
        # Like Debian, Paris and Ohio resolve their own names to a loopback address.
        self.resolve_own_name("127.0.1.1" if name in NAMES[:2] else None)

    def prepare_for_packages(self):
        """Gives the machine its own /usr and its own database of packages, without the triggers of other packages."""
        shell(f"cp -r /var/lib/dpkg {self.name}/var/lib; : >{self.name}/var/lib/dpkg/triggers/File")
        self.run(f"""
            mkdir {self.name}/usr {self.name}/work
            mount -n -t overlay -o lowerdir=/usr,upperdir={self.name}/usr,workdir={self.name}/work overlay /usr""")

    def resolve_own_name(self, own):
        addresses = {name: f"10.7.0.{number}" for number, name in enumerate(NAMES, 1)}
        addresses[self.name] = own or addresses[self.name]
        lines = [f"{address} {name}.example.net\n" for name, address in addresses.items()]
        Path(self.name, "etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))

    def attempt(self, script):
        return subprocess.run([*self.enter, "sh", "-ec", script], text=True, timeout=TIMEOUT,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def run(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, f"{self.name}: $ {script}\n{done.stdout}"
        return done.stdout

    def refuses(self, script, reason):
        done = self.attempt(script)
        assert done.returncode != 0 and reason in done.stdout, f"{self.name} must refuse: $ {script}\n{done.stdout}"

    def wait_for(self, script, shown=()):
        deadline = time.monotonic() + TIMEOUT
        while (done := self.attempt(script)).returncode or shown and not agrees(shown, done.stdout.splitlines()):
            assert time.monotonic() < deadline, f"{self.name}: $ {script}\n{done.stdout}"
            time.sleep(0.2)

    def lose_disk(self, config=CONFIG):
        self.run(f"systemctl kill chinwag; rm -rf {DATA}")
        Path(self.name + CONFIG_PATH).write_text(config)


def follow(machines, heading, page=PAGE):
    """Runs the commands between a heading and the next one. A machine finishes a block before the next begins it."""
    text = Path(BOOK, page).read_text()
    before, _, rest = text.partition(f"# {heading}\n")
    first = before.count("\n")
    last = first + rest.split("\n##")[0].count("\n") + 2
    commands = [command for command in book.parse(page, text, sys.exit) if first < command.line <= last]
    assert commands, f"{page} has no commands below {heading!r}"

    for (_, names), block in groupby(commands, lambda command: command.note):
        for name, command in product(names.split(", "), block):
            print(f"{name:6}$ {command.text}", flush=True)
            # A reader is slower than this script, so the replicas have time to notice the previous step.
            if re.match("(sudo )?chinwag (doctor|members|remove)|curl", command.text):
                machines[name].wait_for(command.text, command.shown)
            else:
                printed = machines[name].run(command.text)
                assert not command.shown or agrees(command.shown, printed.splitlines()), f"{command.place}\n{printed}"


def follow_page(machines):
    follow(machines, "Create a cluster")
    config = CONFIG.replace("[replica]", READ_REPLICAS + "[replica]")
    Path("cluster.toml").write_text(config)
    follow(machines, "Add a read replica")
    for log in Path().glob("*/var/journal"):
        assert not re.search("WARN.* dropped", log.read_text()), log.read_text()

    follow(machines, "Stop and restart")
    machines["lima"].run("systemctl reload chinwag")
    machines["lima"].wait_for(READ)

    paris = machines["paris"]
    paris.lose_disk(config)
    paris.refuses(START, "no replica is here")
    paris.refuses(INIT, "chinwag init --join")
    follow(machines, "Add or replace a member")
    paris.wait_for(READ)


def copied_id(paris, ohio):
    ohio.refuses(f"{INIT} --id 0", f"this replica is {ohio.address}")
    ohio.refuses(f"{INIT} --advertise {paris.address}", f"this replica is {ohio.address}")

    ohio.lose_disk(CONFIG + "id = 0\n")
    ohio.refuses(INIT, f"this replica is {ohio.address}")
    ohio.run(f"{INIT} --id 1")
    ohio.refuses(START, f"this replica is {ohio.address}")


def listening_only_on_loopback(paris, _):
    paris.lose_disk(re.sub(r"\nlisten = .*", "", CONFIG))
    paris.refuses(INIT, "resolves to 127.0.1.1")


def each_lists_itself_first(paris, ohio):
    ohio.lose_disk(CONFIG.replace("paris", "OTHER").replace("ohio", "paris").replace("OTHER", "ohio"))
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda machine: machine.run(INIT), [paris, ohio]))
        starts = list(pool.map(lambda machine: machine.attempt(START), [paris, ohio]))
    assert any(start.returncode and "second cluster" in start.stdout for start in starts), starts


def restore_everywhere(paris, ohio):
    restore = f"chinwag restore backup --config {CONFIG_PATH} --keys ring"
    ohio.refuses(restore, "nothing is restored")

    paris.run(f"{restore}; chown -R chinwag: {DATA}")
    ohio.run(f"{restore} --id 1; chown -R chinwag: {DATA}; {START}")
    paris.refuses(START, "second cluster")


def behind_a_nat(paris, _):
    paris.resolve_own_name("192.0.2.1")
    paris.refuses(INIT, "--advertise")
    paris.refuses(f"{INIT} --id 0", "--advertise")
    paris.run(f"{INIT} --advertise {paris.address}; {START}")


def follow_manual_way(machines):
    follow(machines, "Other systems")
    follow_page(machines)
    machines["desk"].wait_for("chinwag backup backup --config cluster.toml --keys ring")
    for name in "lima", "tokyo":
        machines[name].lose_disk()

    for test in copied_id, listening_only_on_loopback, each_lists_itself_first, restore_everywhere, behind_a_nat:
        print(test.__name__, flush=True)
        for name in "paris", "ohio":
            machines[name].lose_disk()
        test(machines["paris"], machines["ohio"])


def package_brings_its_files(machines):
    machines["desk"].run("""
        cd /usr/share
        gzip --test man/man1/chinwag.1.gz man/man1/chinwag-serve.1.gz
        bash -ec '. bash-completion/completions/chinwag; complete -p chinwag'
        grep -q '^complete -c chinwag' fish/vendor_completions.d/chinwag.fish
        grep -q '^#compdef chinwag' zsh/vendor-completions/_chinwag
        cmp doc/chinwag/examples/alerts.yml ~/packaging/alerts.yml
        perl -e 'do "/etc/needrestart/conf.d/chinwag.conf";
                 exit !grep { "chinwag.service" =~ $_ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}}'""")


def upgrade_leaves_the_restart_to_the_operator(machines):
    """For dpkg, installing the same version again is an upgrade like any other."""
    calls = machines["ohio"].run(": >/run/calls; dpkg -i chinwag.deb >/dev/null; cat /run/calls")
    assert calls == "daemon-reload\n", calls

    follow(machines, "Upgrades")


def removal_keeps_data_and_keys(machines):
    tokyo = machines["tokyo"]
    checksum = "tar --create --absolute-names --sort=name /var/lib/chinwag /etc/chinwag | sha256sum"
    tokyo.run("dpkg --remove chinwag; test ! -e /run/pid; test ! -e /usr/bin/chinwag")
    before = tokyo.run(checksum)

    for action in "-i chinwag.deb", "-i chinwag.deb", "--purge chinwag", "-i chinwag.deb":
        tokyo.run(f"dpkg {action}")
        assert tokyo.run(checksum) == before, f"dpkg {action} has changed the data or the keys"

    tokyo.run("userdel --force --remove chinwag; dpkg -i chinwag.deb; test -d ~chinwag")
    assert tokyo.run(checksum) == before, "userdel has changed the data or the keys"

    tokyo.run(START)
    tokyo.wait_for(READ)


def doctor_reports_a_cut_off_read_replica(machines):
    doctor = "chinwag doctor --config cluster.toml --keys ring"
    machines["desk"].wait_for(doctor)

    shell("ip link set lima down")
    machines["desk"].refuses(doctor, "lima.example.net")

    shell("ip link set lima up")
    machines["desk"].wait_for(doctor)


def scheduled_backup_prints_only_failures(machines):
    desk = machines["desk"]
    follow(machines, "Schedule backups", BACKUPS_PAGE)
    *variables, entry = re.search(r"```crontab\n(.*?)```", Path(BOOK, BACKUPS_PAGE).read_text(), re.S)[1].splitlines()
    # Like cron, skip the five fields of the time, and end the command at a percent sign without a backslash.
    command = re.split(r"(?<!\\)%", entry.split(maxsplit=5)[5])[0].replace("\\%", "%")
    job = shlex.join(["env", "-i", "PATH=/usr/bin:/bin", *variables, "sh", "-c", command])

    desk.run("touch -d '40 days ago' backups/old; touch -d '20 days ago' backups/recent")
    desk.refuses(f"mv ring.nightly away; {job}", "ring.nightly")
    desk.run("mv away ring.nightly; test -e backups/old")

    assert desk.run(job) == ""
    assert re.fullmatch(r"\d{4}-\d\d-\d\d recent", " ".join(sorted(os.listdir("backups"))))


def new_ring_replaces_a_lost_one(machines):
    desk, paris = machines["desk"], machines["paris"]
    desk.run("rm ring")

    follow(machines, "Keep a copy of the key ring", BACKUPS_PAGE)
    desk.run("chinwag keys issue new-ring lima new-ring.lima --role read-replica")
    machines["lima"].run("install -g chinwag -m 640 new-ring.lima /etc/chinwag/keys.pem; systemctl restart chinwag")
    desk.wait_for("chinwag doctor --config cluster.toml --keys new-ring")
    desk.run("chinwag query --config cluster.toml --keys new-ring get door | grep open")

    for name in "paris", "ohio", "tokyo", "lima":
        machines[name].lose_disk()
    paris.run(f"chinwag restore backups/2* --config {CONFIG_PATH} --keys new-ring; chown -R chinwag: {DATA}; {START}")
    paris.wait_for(READ)


def follow_with_package(machines, package):
    shutil.copy(package, "chinwag.deb")
    for machine in machines.values():
        machine.prepare_for_packages()
    follow(machines, "Install")
    calls = {machine.run("cat /run/calls") for machine in machines.values()}
    assert calls == {"daemon-reload\n"}, calls
    follow_page(machines)

    for test in (package_brings_its_files, upgrade_leaves_the_restart_to_the_operator, removal_keeps_data_and_keys,
                 doctor_reports_a_cut_off_read_replica, scheduled_backup_prints_only_failures,
                 new_ring_replaces_a_lost_one):
        print(test.__name__, flush=True)
        test(machines)


def set_up(is_root):
    """Creates the network and the working directory, and keeps all changes away from the real /usr/bin."""
    os.umask(0o022)
    shell("mount -n -t tmpfs -o mode=755 tmpfs .")
    os.chdir(os.getcwd())
    shell(f"""
        mkdir -p bin upper work .cargo/bin
        mount -n -t overlay -o lowerdir=/usr/bin,upperdir=upper,workdir=work overlay /usr/bin
        cp '{PROGRAMS}/chinwag' .cargo/bin; cp -r '{ROOT}/packaging' '{ROOT}/scripts/book/systemctl.py' .
        ip link add lan type bridge; ip link set lan up""")
    Path("cluster.toml").write_text(CONFIG)

    programs = {
        "systemctl": f'echo "$*" >>/run/calls\nexec {sys.executable} -S {os.getcwd()}/systemctl.py "$@"',
        "sudo": '[ "$1" != -u ] || { user=$2; shift 2; set -- setpriv --reuid $user --regid $user --init-groups "$@"; }'
                '\nexec "$@"',
    }
    if not is_root:
        programs["sudo"] = '[ "$1" != -u ] || shift 2\nexec "$@"'
        programs["useradd"] = "echo chinwag:x:0:0::/: >>/etc/passwd; echo chinwag:x:0: >>/etc/group"
    for name, script in programs.items():
        Path("bin", name).write_text(f"#!/bin/sh\n{script}\n")
        Path("bin", name).chmod(0o755)


def main(is_root, package=None):
    set_up(is_root)
    machines = {name: Machine(name) for name in NAMES}
    try:
        if package:
            follow_with_package(machines, package)
        else:
            follow_manual_way(machines)
    except Exception:
        shell("tail -n 20 */var/journal || true")
        raise


if __name__ == "__main__":
    if os.getpid() == 1 and sys.argv[1:2] and sys.argv[1].isdigit():
        main(sys.argv[1] == "0", *sys.argv[2:])
    else:
        unshare = ["unshare", "--kill-child", "--mount-proc", "-rnmpf" if os.getuid() else "-nmpf"]
        with tempfile.TemporaryDirectory(dir="/tmp") as home:
            env = {"HOME": home, "PATH": f"{home}/bin:/usr/sbin:/usr/bin", "CARGO_TARGET_DIR": os.path.dirname(PROGRAMS),
                   "BOOK": BOOK}
            again = [sys.executable, "-B", os.path.abspath(__file__), str(os.getuid()), *map(os.path.abspath, sys.argv[1:])]
            sys.exit(subprocess.run([*unshare, *again], cwd=home, env=env).returncode)
