"""Three distant sites. Each part compares chinwag with a peer or a limit on the same links."""

import math
import statistics
import time

from .network import SATELLITE, THREE_SITES, Network, now, until
from .site_clusters import Chinwag, Etcd, figures_of
from .table import Row


def median_ms(action, count=11):
    """Returns the median duration of an action. A failure counts as infinite."""
    times = []
    for _ in range(count):
        start = now()
        times.append((now() - start) * 1e3 if action() else math.inf)
        time.sleep(0.03)
    return statistics.median(times)


def request_times(_):
    """the time of one request at each site, beside etcd; the reads of both may be stale"""
    kinds = {"write": "put", "read": "get", "ordered write": "forced"}
    times = {}
    for system in Chinwag, Etcd:
        with Network() as net:
            cluster = system(net)
            figures_of(cluster.requests(0, "forced", count=1))
            for site in range(3):
                for kind, work in kinds.items():
                    load = cluster.requests(site, work, first=100 * (site + 1), count=11)
                    times[system, site, kind] = figures_of(load)["p50_ms"]
    for kind in kinds:
        for site in range(3):
            yield Row(f"{kind} at site {site}", times[Chinwag, site, kind], "ms", "etcd", times[Etcd, site, kind])


def without_token(_):
    """a request without a session asks only its own site, while the others write"""
    with Network() as net:
        cluster = Chinwag(net)
        for site in 0, 1:
            cluster.load(site, 50, 30)
        client = cluster.client_without_session(2)
        time.sleep(1)
        for kind, action in ("write", lambda: client.put("k", "v")), ("read", lambda: client.get("k")):
            yield Row(f"{kind} without a token", median_ms(action, 21), "ms", "longest round trip", 150, at_most=0.1)


def catch_up(rtts, loss, control):
    """Site 2 receives one large value, and later a backlog after an outage."""
    links = f"{rtts[0, 2]} ms" + f", {loss:.0%} loss, BBR" * bool(loss)
    with Network(rtts, loss=loss) as net:
        cluster = Chinwag(net, control=control)
        client = cluster.client(0)
        time.sleep(2)
        goal, start = cluster.held(0) + 1, now()
        assert client.put("large", "x" * 2**20), client.body
        took = now() - start + (until(60, lambda: cluster.held(2) >= goal, 0.02) or math.inf)
        time.sleep(3)
        yield Row(f"1 MiB, {links}", took, "s", "TCP", net.tcp(0, 2, 60, 2**20, control)[1], at_most=1.5)

        net.set_site(2, loss=1)
        net.set(0, 1, loss=0, rtt_ms=1, mbit=1000)
        cluster.load(0, 500, 8, size=1000).wait()
        assert until(10, lambda: cluster.held(1) == cluster.held(0)), "the machine is too busy"
        goal = cluster.held(0)
        size, sent = (goal - cluster.held(2)) * 1000, net.total()
        net.set_site(2, loss=loss)
        took = until(90, lambda: cluster.held(2) >= goal, 0.1) or math.inf
        sent = net.total() - sent
        yield Row(f"backlog, {links}", took, "s", "TCP", net.tcp(0, 2, 90, size, control)[1], at_most=1.5)
        yield Row(f"sent for the backlog, {links}", sent / 1e6, "MB", "its size", size / 1e6, at_most=2)


def large_data(_):
    """a large value and a backlog, beside TCP"""
    for rtts in THREE_SITES, SATELLITE:
        yield from catch_up(rtts, 0, "cubic")


def large_data_with_loss(_):
    """the same on links that lose packets"""
    for loss in 0.01, 0.05:
        yield from catch_up(THREE_SITES, loss, "bbr")


def sustained(_):
    """site 0 writes more than the link can carry"""
    with Network() as net:
        cluster = Chinwag(net)
        received, seconds = net.tcp(0, 2, 12)
        first, start = cluster.held(2), now()
        cluster.load(0, 1300, 14, size=1000)
        time.sleep(12)
        rate = (cluster.held(2) - first) * 1000 / (now() - start)
        yield Row("replication of 1 kB values", rate * 8e-6, "Mbit/s", "TCP", received / seconds * 8e-6, at_least=0.7)


def overhead(_):
    """the bytes on the wire for an update of 100 B and one peer"""

    def bytes_per_update(rtts, **settings):
        with Network(rtts, **settings) as net:
            cluster = Chinwag(net)
            sent = net.total()
            cluster.load(0, 500, 8).wait()
            assert until(30, lambda: cluster.held(2) == cluster.held(0)), "replication does not keep up"
            return (net.total() - sent) / cluster.held(0) / 2

    near = bytes_per_update(1)
    for name, rtts, settings in [("1 Mbit/s", THREE_SITES, dict(mbit=1)), ("600 ms", SATELLITE, {}),
                                 ("5% loss", THREE_SITES, dict(loss=0.05))]:
        yield Row(f"sent per update, {name}", bytes_per_update(rtts, **settings), "B", "1 ms", near, at_most=1.5)


def fairness(_):
    """a TCP download shares its link with updates that need a fifth of it"""
    with Network() as net:
        cluster = Chinwag(net)
        alone = net.tcp(0, 2, 12)[0] / 12 * 8e-6
        cluster.load(0, 250, 16, size=1000)
        time.sleep(2)
        yield Row("TCP beside updates", net.tcp(0, 2, 12)[0] / 12 * 8e-6, "Mbit/s", "TCP alone", alone, at_least=0.6)


def ordered(options):
    """forced updates, which have one order like the writes of etcd"""
    ms = 6 * options.sample_ms
    for name, rtts, sites, load in [("100 B, 64 clients", THREE_SITES, [0], dict(clients=64)),
                                    ("1 kB, 64 clients", THREE_SITES, [0], dict(clients=64, bytes=1000)),
                                    ("600 ms, 3 clients", 600, [0, 1, 2], {})]:
        rates = []
        for system in Chinwag, Etcd:
            with Network(rtts) as net:
                cluster = system(net)
                figures_of(cluster.requests(0, "forced", count=1))
                loads = [cluster.requests(site, "forced", first=site + 1 << 32, ms=ms, **load) for site in sites]
                rates.append(sum(figures_of(load)["per_second"] for load in loads))
        yield Row(f"forced updates, three sites, {name}", rates[0], "per s", "etcd", rates[1])


def many_replicas(_):
    """one of 16 replicas accepts 100 updates per second, so a message of gossip holds G = 10"""
    with Network(sites=1) as net:
        cluster = Chinwag(net, [0] * 16)
        cluster.load(0, 100, 40)
        time.sleep(4)
        first = cluster.held(0)
        packets = net.local_packets(0)
        time.sleep(32)  # Includes one round of heartbeats.
        each = (net.local_packets(0) - packets) / (cluster.held(0) - first)
        yield Row("per update, 16 replicas", each, "datagrams", "2 + (R - 1)/G", 2 + 15 / 10, at_most=4.5)


def many_read_replicas(_):
    """three members and 100 read replicas: idle, and then with 100 updates per second, so that G = 10"""
    with Network(sites=1) as net:
        cluster = Chinwag(net, [0] * 3)
        cluster.add_read_replicas([0] * 100)
        time.sleep(4)
        packets = net.local_packets(0)
        time.sleep(20)  # Includes two rounds of probes.
        each = (net.local_packets(0) - packets) / 20 / 103
        yield Row("idle, 100 read replicas", each, "datagrams per s and replica", "limit", 8, at_most=1)
        cluster.load(0, 100, 30)
        time.sleep(4)
        first = cluster.held(0)
        packets = net.local_packets(0)
        time.sleep(20)
        each = (net.local_packets(0) - packets) / (cluster.held(0) - first)
        yield Row("per update, 100 read replicas", each, "datagrams", "2 + (R - 1)/G", 2 + 102 / 10, at_most=4)
        last = cluster.held(0)
        assert until(10, lambda: all(cluster.held(i) >= last for i in range(3, 103))), "a read replica lags"


ALL = [request_times, without_token, large_data, large_data_with_loss, sustained, overhead, fairness, ordered,
       many_replicas, many_read_replicas]
