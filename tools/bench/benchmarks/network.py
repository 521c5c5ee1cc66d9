"""Emulates a wide-area network on one Linux machine.

Each site is a network namespace with a TUN device. A relay process carries IP packets between the sites with delay,
loss and a rate limit, so UDP and TCP meet the same links. No namespace has a route to the outside.

Limits: each pair of sites has its own bottleneck, losses are independent, and there is no IPv6. The relay is one
Python process, which suits some thousand packets per second. Files are in memory, so disks do not affect the times.
"""

import contextlib
import ctypes
import fcntl
import heapq
import itertools
import mmap
import os
import random
import select
import shutil
import signal
import socket
import struct
import subprocess
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

now = time.monotonic
LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET, TUNSETIFF, TUN_WITHOUT_HEADER, PR_SET_PDEATHSIG = 0x40000000, 0x400454CA, 0x1001, 1
COPY_PORT = 25900

# Round-trip times in milliseconds, for each pair of sites.
THREE_SITES = {(0, 1): 40, (1, 2): 80, (0, 2): 150}
SATELLITE = {(0, 1): 40, (1, 2): 600, (0, 2): 600}


class Link(ctypes.Structure):
    """The settings and counters of one direction between two sites. `bytes` includes dropped packets."""

    _fields_ = [(name, ctypes.c_double) for name in
                "rtt_ms loss mbit queue_ms mtu bytes packets free_at".split()]


def address(site):
    return f"10.77.0.{site + 1}"


class Network:
    """Sites and their links. `rtts` has a round-trip time in milliseconds for each pair of sites, or one for all."""

    def __init__(self, rtts=THREE_SITES, sites=3, **settings):
        self.sites, self.processes, self.spaces, self.devices = sites, [], [], []
        self.dir = tempfile.mkdtemp(dir="/dev/shm")
        table = Link * sites * sites
        self.links = table.from_buffer(mmap.mmap(-1, ctypes.sizeof(table)))
        defaults = dict(mbit=10, queue_ms=100, mtu=1280)
        for a, b in itertools.combinations(range(sites), 2):
            self.set(a, b, rtt_ms=rtts[a, b] if isinstance(rtts, dict) else rtts, **defaults | settings)
        for site in range(sites):
            background(self._create, site).result()
        self.relay = os.fork()
        if self.relay == 0:
            try:
                LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
                self._relay()
            finally:
                traceback.print_exc()
                os._exit(2)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        os.kill(self.relay, signal.SIGKILL)
        os.waitpid(self.relay, 0)
        for descriptor in self.spaces + self.devices:
            os.close(descriptor)
        shutil.rmtree(self.dir)

    def set(self, a, b, **settings):
        """Changes both directions of a link. `loss=1` cuts it."""
        for name, value in settings.items():
            setattr(self.links[a][b], name, value)
            setattr(self.links[b][a], name, value)

    def set_site(self, site, **settings):
        for other in range(self.sites):
            self.set(site, other, **settings)

    def total(self, counter="bytes"):
        return sum(getattr(link, counter) for row in self.links for link in row)

    def local_packets(self, site):
        """Returns the number of packets that stayed inside a site."""
        with self.at(site), open("/proc/thread-self/net/dev") as devices:
            return int(next(line for line in devices if "lo:" in line).split(":")[1].split()[1])

    @contextlib.contextmanager
    def at(self, site):
        """Sockets and processes that this thread creates inside the block belong to the site."""
        with open("/proc/thread-self/ns/net") as home:
            assert LIBC.setns(self.spaces[site], CLONE_NEWNET) == 0
            try:
                yield
            finally:
                LIBC.setns(home.fileno(), CLONE_NEWNET)

    def start(self, site, *words, **options):
        with self.at(site):
            process = subprocess.Popen([str(word) for word in words], cwd=self.dir, text=True, **options)
        self.processes.append(process)
        return process

    def tcp(self, source, target, seconds, size=None, control="cubic"):
        """Copies over TCP for this time, or until `size` bytes have arrived. Returns the bytes and the seconds."""
        with self.at(target):
            server = socket.create_server(("", COPY_PORT))
        with self.at(source):
            sender = socket.socket()
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, control.encode())
        sender.settimeout(seconds + 30)
        sender.connect((address(target), COPY_PORT))
        start, received = now(), 0
        background(sender.sendall, bytes(size or 64 << 20))
        with server, sender, server.accept()[0] as receiver:
            while now() < start + seconds and received != size:
                if select.select([receiver], [], [], 0.05)[0]:
                    received += len(receiver.recv(1 << 20))
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            sender.shutdown(socket.SHUT_RDWR)
        return received, now() - start

    def _create(self, site):
        assert LIBC.unshare(CLONE_NEWNET) == 0
        self.spaces.append(os.open("/proc/thread-self/ns/net", os.O_RDONLY))
        self.devices.append(os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK))
        fcntl.ioctl(self.devices[-1], TUNSETIFF, struct.pack("16sH22x", b"wan", TUN_WITHOUT_HEADER))
        subprocess.run(["ip", "-batch", "-"], text=True, check=True, input=(
            f"link set lo up\naddr add {address(site)}/24 dev wan\nlink set wan mtu 1280 txqueuelen 10000 up\n"))

    def _relay(self):
        travelling, order, chance = [], itertools.count(), random.Random(1).random
        links, site_of = [list(row) for row in self.links], {d: site for site, d in enumerate(self.devices)}
        while True:
            wait = max(0, travelling[0][0] - now()) if travelling else None
            for device in select.select(self.devices, [], [], wait)[0]:
                for _ in range(64):
                    try:
                        packet = os.read(device, 2048)
                    except BlockingIOError:
                        break
                    source, target, moment = site_of[device], packet[19] - 1, now()
                    if packet[0] != 0x45 or not 0 <= target < self.sites:
                        continue
                    link = links[source][target]
                    link.bytes += len(packet)
                    link.packets += 1
                    if len(packet) > link.mtu or chance() < link.loss:
                        continue
                    if link.free_at - moment > link.queue_ms / 1e3:
                        continue
                    link.free_at = max(link.free_at, moment) + len(packet) * 8e-6 / link.mbit
                    arrival = link.free_at + link.rtt_ms / 2e3
                    heapq.heappush(travelling, (arrival, next(order), self.devices[target], packet))
            while travelling and travelling[0][0] <= now():
                os.write(*heapq.heappop(travelling)[2:])


def background(function, *arguments):
    return ThreadPoolExecutor(1).submit(function, *arguments)


def until(seconds, condition, every=0.05):
    """Returns the seconds until the condition holds, or None."""
    start = now()
    while now() < start + seconds:
        if condition():
            return now() - start
        time.sleep(every)
