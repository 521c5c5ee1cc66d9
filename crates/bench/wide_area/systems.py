"""Clusters of chinwag and of etcd on an emulated network, with clients that have the same methods."""

import base64
import contextlib
import http.client
import json
import os
import pathlib
import subprocess

from .network import address, until

UDP_PORT, API_PORT, METRICS_PORT, ETCD_PORT, ETCD_PEER_PORT = 25000, 25300, 25600, 26000, 26001


class Http:
    """One connection inside a site."""

    def __init__(self, net, site, port):
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
        self.headers = {}
        with net.at(site):
            self.connection.connect()

    def call(self, method, path, body=None):
        """Returns whether the request succeeds, and keeps its `response` and `body`."""
        headers = self.headers
        if isinstance(body, dict):
            body, headers = json.dumps(body), headers | {"Content-Type": "application/json"}
        self.connection.request(method, path, body, headers)
        self.response = self.connection.getresponse()
        self.body = self.response.read().decode()
        return self.response.status == 200


class ChinwagClient(Http):
    has_session = True

    def call(self, *request):
        succeeded = super().call(*request)
        if self.has_session and (token := self.response.getheader("Chinwag-Session")):
            self.headers["Chinwag-Session"] = token
        return succeeded

    def put(self, key, value):
        return self.call("PUT", f"/v1/kv/{key}", value)

    def get(self, key):
        return self.call("GET", f"/v1/kv/{key}")

    def put_in_order(self, key, value):
        return self.call("POST", "/v1/update", {"compare_and_set": {"key": key, "value": value}})


class Chinwag:
    """Replicas of the key-value store with a key ring. `places` has the site of each replica."""

    def __init__(self, net, places=(0, 1, 2), control="cubic"):
        self.net, self.places, self.program = net, places, os.environ["CHINWAG"]
        addresses = [f"{address(site)}:{UDP_PORT + i}" for i, site in enumerate(places)]
        common = (f'cluster = "wan"\nservice = "kv"\nreplicas = {json.dumps(addresses)}\n'
                  f'key_file = "ring"\ncongestion_control = "{control}"\n')
        directory = pathlib.Path(net.dir)
        (directory / "cluster.toml").write_text(common)
        subprocess.run([self.program, "keygen", directory / "ring"], check=True, capture_output=True)
        files = [directory / f"rm{i}.toml" for i in range(len(places))]
        for i, file in enumerate(files):
            file.write_text(
                f'{common}[replica]\nid = {i}\ndata_dir = "rm{i}"\n'
                f'api = "{API_PORT + i}"\nhttp_listen = "{METRICS_PORT + i}"\n')
        net.start(places[0], self.program, "init", "--config", *files, stdout=subprocess.DEVNULL).wait()
        for i, site in enumerate(places):
            with open(directory / f"rm{i}.log", "w") as log:
                net.start(site, self.program, "serve", "--config", f"rm{i}.toml", stderr=log)
        for i in range(len(places)):
            assert until(60, lambda: self._is_ready(i)), (directory / f"rm{i}.log").read_text()

    def add_readers(self, sites):
        """Starts a reader at each of these sites, and spreads them over the members."""
        members = len(self.places)
        self.places = [*self.places, *sites]
        for i in range(members, len(self.places)):
            member = f"{address(self.places[i % members])}:{UDP_PORT + i % members}"
            self.net.start(self.places[i], self.program, "serve", "--follow", member, "--keys", "ring",
                           "--listen", f"{address(self.places[i])}:{UDP_PORT + i}", "--data-dir", f"reader{i}",
                           "--api", API_PORT + i, "--http", METRICS_PORT + i, stderr=subprocess.DEVNULL)
        for i in range(members, len(self.places)):
            assert until(120, lambda: self._is_ready(i)), f"reader {i} does not start"

    def _is_ready(self, i):
        with contextlib.suppress(OSError):
            return Http(self.net, self.places[i], METRICS_PORT + i).call("GET", "/readyz")

    def client(self, i, like=None):
        """Returns a client beside replica i. It has a session, which can begin as a copy of another one."""
        client = ChinwagClient(self.net, self.places[i], API_PORT + i)
        if like:
            client.headers = dict(like.headers)
        else:
            client.put(f"first{i}", "1")
        return client

    def client_without_session(self, i):
        client = ChinwagClient(self.net, self.places[i], API_PORT + i)
        client.has_session = False
        return client

    def load(self, i, rate, seconds, size=100):
        """Starts a process that writes values of this size at replica i, from its own site."""
        return self.net.start(
            self.places[i], self.program, "bench", "update", "--config", "cluster.toml", "--replica", i,
            "--rate", rate, "--clients", 64, "--seconds", seconds, "put", f"r{i}-%", os.urandom(size // 2).hex(),
            stdout=subprocess.DEVNULL)

    def held(self, i):
        """Returns the number of updates that replica i has."""
        page = Http(self.net, self.places[i], METRICS_PORT + i)
        page.call("GET", "/metrics")
        lines = [line for line in page.body.splitlines() if line.startswith("chinwag_updates_held")]
        return int(sum(float(line.split()[-1]) for line in lines))


def in_base64(text):
    return base64.b64encode(text.encode()).decode()


class EtcdClient(Http):
    def put(self, key, value):
        return self.call("POST", "/v3/kv/put", {"key": in_base64(key), "value": in_base64(value)})

    def get(self, key):
        return self.call("POST", "/v3/kv/range", {"key": in_base64(key)})

    put_in_order = put

    def status(self):
        self.call("POST", "/v3/maintenance/status", {})
        return json.loads(self.body)


class Etcd:
    """Three nodes. Site 0 leads. The election timeout is ten round trips, and at least a second."""

    def __init__(self, net):
        self.net = net
        peers = [f"http://{address(i)}:{ETCD_PEER_PORT}" for i in range(3)]
        own, heartbeat = f"http://127.0.0.1:{ETCD_PORT}", int(max(100, net.links[0][2].rtt_ms))
        for i, peer in enumerate(peers):
            net.start(i, "etcd", "--name", i, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                      "--listen-client-urls", own, "--advertise-client-urls", own, "--pre-vote",
                      "--heartbeat-interval", heartbeat, "--election-timeout", 10 * heartbeat, "--initial-cluster",
                      ",".join(f"{n}={url}" for n, url in enumerate(peers)), stderr=subprocess.DEVNULL)
        assert until(90, self._first_leads, 0.5), "etcd does not start"

    def _first_leads(self):
        with contextlib.suppress(OSError, KeyError, ValueError):
            statuses = [self.client(i).status() for i in range(3)]
            ids = [status["header"]["member_id"] for status in statuses]
            leader = self.client(ids.index(statuses[0]["leader"]))
            leader.call("POST", "/v3/maintenance/transfer-leadership", {"targetID": ids[0]})
            return all(status["leader"] == ids[0] for status in statuses)

    def client(self, i, like=None):
        return EtcdClient(self.net, i, ETCD_PORT)
