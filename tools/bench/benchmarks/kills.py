"""Kills a replica during checkpoints, and looks for lost updates. `size_rows.py` judges the figures."""

import contextlib
import os
import pathlib
import random
import re
import signal
import subprocess
import time

from .servers import Chinwag, Failure, create, start_all

CHURN = {"keys": 4096, "bytes": 64 << 10, "clients": 32}
CHECKPOINT_WAIT_S = 2
# Many kills then hit the checkpoint, and the others the compaction after it.
DELAY_MEAN_S = 0.04
OLD_KEYS_READ = 64
IMAGE_BYTES = 4 << 30


def kills(bench, _, options):
    """SIGKILL or, with power=1, power failures during checkpoints; no acknowledged update may be lost"""
    if options.power and (os.getuid() != 0 or not os.path.exists("/dev/loop-control")):
        print("kills: skipped, because power=1 needs root and loop devices", flush=True)
        return
    rounds = options.kills
    step = "power failures" if options.power else "kills"
    with Disk(bench) if options.power else contextlib.nullcontext() as disk:
        [replica] = Chinwag.configure(bench, 1)
        if disk:
            replica.data = disk.mount_point / "data"
            replica.words += ["--data-dir", replica.data]
        start_all(create([replica], "--data-dir", replica.data))
        # The digests that each key may have: the acknowledged one, and that of an update without a reply.
        allowed = {}
        figures = {"done": 0, "in_checkpoint": 0, "acknowledged": 0}
        for number in range(1, rounds + 1):
            lines, was_in_checkpoint = write_and_kill(replica, disk, number)
            start_all([replica])
            written = note_updates(allowed, lines)
            verify(replica, allowed, written | set(random.sample(list(allowed), min(OLD_KEYS_READ, len(allowed)))))
            if number == rounds:
                verify(replica, allowed, set(allowed))
                replica.kill()
                bench.run(bench.chinwag, "verify", replica.data)
            figures["done"] = number
            figures["in_checkpoint"] += was_in_checkpoint
            figures["acknowledged"] += sum(line.startswith("acknowledged") for line in lines)
            if number % 10 == 0 or number == rounds:
                yield rounds, step, dict(figures)


def write_and_kill(replica, disk, number):
    """Returns the writer's output, and whether a checkpoint was running at the end."""
    output = replica.bench.directory / "updates"
    known = journals(replica)
    with open(output, "w") as file:
        writer = replica.spawn_load("churn", CHURN | {"first": number << 32}, stdout=file)
    replica.wait_until(lambda: "acknowledged" in output.read_text() or writer.poll() is not None)
    end = time.monotonic() + CHECKPOINT_WAIT_S
    # A checkpoint begins a new journal file, and deletes the old one at its end.
    replica.wait_until(lambda: journals(replica) - known or time.monotonic() > end, pause_s=0.001)
    time.sleep(random.expovariate(1 / DELAY_MEAN_S))
    replica.require_running()
    if writer.poll() is not None:
        raise Failure(f"the writer exited with {writer.returncode}")
    if disk:
        replica.process.send_signal(signal.SIGSTOP)
        os.waitpid(replica.process.pid, os.WUNTRACED)
    else:
        replica.kill()
    # The writer must end before the next start, because it would retry its updates.
    writer.kill()
    writer.communicate()
    was_in_checkpoint = len(journals(replica)) > 1
    if disk:
        disk.lose_power(replica)
    # The last line is empty or incomplete.
    return output.read_text().split("\n")[:-1], was_in_checkpoint


def journals(replica):
    return {name for name in os.listdir(replica.data) if re.fullmatch(r"journal\.\d+", name)}


def note_updates(allowed, lines):
    """Adds the writer's output to `allowed`, and returns its keys."""
    written = set()
    for event, key, digest in map(str.split, lines):
        written.add(key)
        allowed[key] = {digest} if event == "acknowledged" else allowed.get(key, {"absent"}) | {digest}
    return written


def verify(replica, allowed, keys):
    reader = replica.spawn_load("read", {"count": len(keys), "clients": 16})
    found = dict(map(str.split, replica.finish_load(reader, "\n".join(keys))[:-1]))
    if wrong := [key for key in keys if found[key] not in allowed[key]]:
        raise Failure(f"{len(wrong)} keys have wrong values: {wrong[0]} is {found[wrong[0]]}, "
                      f"expected {' or '.join(allowed[wrong[0]])}")
    # A value that a client has read must stay.
    allowed.update({key: {digest} for key, digest in found.items()})


class Disk:
    """An ext4 file system on a loop device.

    A power failure loses the writes that are still in the file cache. It keeps all writes that have reached the
    device, so it cannot show the effects of a volatile cache in a drive.
    """

    def __init__(self, bench):
        self.bench = bench
        self.image = bench.directory / "image"
        self.mount_point = bench.directory / "mounted"

    def __enter__(self):
        self.mount_point.mkdir()
        with open(self.image, "w") as file:
            file.truncate(IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-J", "size=16", "-E", "lazy_itable_init=0", self.image], check=True)
        self.mount()
        return self

    def __exit__(self, *_):
        self.bench.close()
        if self.mount_point.is_mount():
            subprocess.run(["umount", self.mount_point], check=True)

    def mount(self):
        # Discards keep the image sparse. Without periodic commits, only the replica's syncs make data durable.
        subprocess.run(["mount", "-o", "loop,discard,commit=600", self.image, self.mount_point], check=True)

    def lose_power(self, stopped_replica):
        copy = self.image.with_suffix(".copy")
        # A copy during which the kernel wrote to the device could show a state that never existed.
        while True:
            before = self.device_counters()
            subprocess.run(["cp", "--sparse=always", self.image, copy], check=True)
            if self.device_counters() == before and before["in_flight"] == 0:
                break
        stopped_replica.kill()
        subprocess.run(["umount", self.mount_point], check=True)
        self.image.unlink()
        copy.rename(self.image)
        self.mount()

    def device_counters(self):
        device = self.mount_point.stat().st_dev
        fields = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        return {"writes": fields[4], "in_flight": int(fields[8]), "discards": fields[11]}
