"""Three distant sites. Each part compares chinwag with a peer or a limit on the same links."""

import math
import statistics
import time

from .network import SATELLITE, THREE_SITES, Network, now, until
from .site_clusters import Chinwag, Etcd, figures_of
from .table import Row

# Round-trip times in milliseconds. Sites 0 and 1 are a quorum, and site 2 is far from both.
ONE_FAR_SITE = {(0, 1): 10, (0, 2): 100, (1, 2): 100}
ONE_VERY_FAR_SITE = {(0, 1): 20, (0, 2): 200, (1, 2): 200}


def duration_ms(action):
    """Returns the duration of an action. A failure counts as infinite."""
    start = now()
    return (now() - start) * 1e3 if action() else math.inf


def median_ms(action, count=11):
    """Returns the median duration of an action."""
    times = []
    for _ in range(count):
        times.append(duration_ms(action))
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


def random_arrivals(options):
    """each site makes 10 forced updates and 20 causal ones per second, at random times"""
    seconds = 20 * options.sample_ms // 1000
    for rtts in ONE_FAR_SITE, THREE_SITES:
        figures, traffic = {}, {}
        for system in Chinwag, Etcd:
            with Network(rtts, mbit=1000) as net:
                cluster = system(net)
                figures_of(cluster.requests(0, "forced", count=1))
                sent, loads = net.total(), {}
                for site in range(3):
                    for work, rate in ("forced", 10), ("put", 20):
                        loads[site, work] = cluster.requests(
                            site, work, first=len(loads) + 1 << 32, rate=rate, count=rate * seconds, clients=16)
                figures[system] = {name: figures_of(load) for name, load in loads.items()}
                traffic[system] = (net.total() - sent) / sum(load["requests"] for load in figures[system].values())

        links = "/".join(map(str, sorted(rtts.values()))) + " ms"
        for site in range(3):
            ours, theirs = figures[Chinwag][site, "forced"], figures[Etcd][site, "forced"]
            name, limit = f"random forced updates, {links}, site {site}", None
            if rtts is ONE_FAR_SITE and site == 2:
                limit = 1.2
            yield Row(f"{name}, median", ours["p50_ms"], "ms", "etcd", theirs["p50_ms"])
            yield Row(f"{name}, 99th percentile", ours["p99_ms"], "ms", "etcd", theirs["p99_ms"], at_most=limit)
        yield Row(f"sent per update of either kind, {links}", traffic[Chinwag], "B", "etcd", traffic[Etcd])


def times_around_restart(system):
    """Returns the median at site 0 before a rolling restart, the next 61 times, and the bytes sent for each."""
    with Network(ONE_VERY_FAR_SITE, mbit=1000) as net:
        cluster = system(net)
        before = median_ms(cluster.client(0).ordered_write)

        # Site 0 restarts last, and meanwhile its update fails over to the far site.
        for restarted, substitute in (2, 0), (1, 0), (0, 2):
            client = cluster.client(substitute)
            cluster.members[restarted].terminate()
            cluster.members[restarted].wait()
            assert until(30, client.ordered_write), client.body
            cluster.members[restarted] = cluster.serve(restarted)
            assert until(60, lambda: cluster.is_ready(restarted)), f"member {restarted} does not restart"

        client, sent = cluster.client(0), net.total()
        times = [duration_ms(client.ordered_write) for _ in range(61)]
        return before, times, (net.total() - sent) / len(times)


def rolling_restart(_):
    """forced updates at site 0, after a rolling restart has moved the leader to a site 200 ms away"""
    before, times, sent = times_around_restart(Chinwag)
    _, etcd_times, etcd_sent = times_around_restart(Etcd)
    after = statistics.median(times[50:])
    slow = sum(ms >= ONE_VERY_FAR_SITE[0, 2] for ms in times)
    yield Row(f"slow forced updates after a restart, of {len(times)}", slow, "updates", at_most=50)
    yield Row("forced update, 50 after a restart", after, "ms", "before it", before, at_most=1.5)
    yield Row("forced update, 50 after a restart", after, "ms", "etcd", statistics.median(etcd_times[50:]))
    yield Row("sent per forced update after a restart", sent, "B", "etcd", etcd_sent)


def locks(_):
    """the sites take turns to write and then take a lock, with round trips of 60 ms and gossip every 3 s"""
    with Network(60, mbit=1000) as net:
        cluster = Chinwag(net, gossip_ms=3000)
        clients = [cluster.client(site) for site in range(3)]
        assert clients[0].ordered_write(), clients[0].body

        sent, times = net.total(), []
        for n, client in enumerate(clients * 10):
            assert client.put(f"written{n}", "1"), client.body
            times.append(duration_ms(lambda: client.update(lock={"key": f"lock{n}", "holder": "h", "ttl_ms": 60_000})))
            time.sleep(0.1)
        yield Row("slowest of 30 locks, each after a write", max(times), "ms", at_most=200)
        yield Row("sent per lock and write", (net.total() - sent) / len(times), "B")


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
       random_arrivals, rolling_restart, locks, many_replicas, many_read_replicas]
