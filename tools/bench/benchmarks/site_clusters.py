"""Clusters of chinwag and of etcd on an emulated network, and their clients."""

import contextlib
import http.client
import json
import os
import pathlib
import subprocess

from .network import address, until
from .servers import Failure, etcd_membership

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

    def update(self, **operation):
        return self.call("POST", "/v1/update", operation)

    def ordered_write(self):
        return self.update(compare_and_set={"key": os.urandom(8).hex(), "value": "1"})


class EtcdClient(Http):
    def ordered_write(self):
        # The fields are in Base64, which 16 hexadecimal digits also are.
        return self.call("POST", "/v3/kv/put", {"key": os.urandom(8).hex(), "value": "MQ=="})


class Chinwag:
    """Replicas of the key-value store with a key ring. `places` has the site of each replica."""

    def __init__(self, net, places=(0, 1, 2), control="cubic", gossip_ms=100):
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
                f'api = "{API_PORT + i}"\nhttp_listen = "{METRICS_PORT + i}"\ngossip_interval_ms = {gossip_ms}\n')
        net.start(places[0], self.program, "init", "--config", *files, stdout=subprocess.DEVNULL).wait()
        self.members = [self.serve(i) for i in range(len(places))]
        for i in range(len(places)):
            assert until(60, lambda: self.is_ready(i)), (directory / f"rm{i}.log").read_text()

    def serve(self, i):
        with open(f"{self.net.dir}/rm{i}.log", "a") as log:
            return self.net.start(self.places[i], self.program, "serve", "--config", f"rm{i}.toml", stderr=log)

    def add_read_replicas(self, sites):
        """Starts a read replica at each of these sites, and spreads them over the members."""
        members = len(self.places)
        self.places = [*self.places, *sites]
        for i in range(members, len(self.places)):
            member = f"{address(self.places[i % members])}:{UDP_PORT + i % members}"
            self.net.start(self.places[i], self.program, "serve", "--follow", member, "--keys", "ring",
                           "--listen", f"{address(self.places[i])}:{UDP_PORT + i}", "--data-dir", f"read-replica{i}",
                           "--api", API_PORT + i, "--http", METRICS_PORT + i, stderr=subprocess.DEVNULL)
        for i in range(members, len(self.places)):
            assert until(120, lambda: self.is_ready(i)), f"read replica {i} does not start"

    def is_ready(self, i):
        with contextlib.suppress(OSError):
            return Http(self.net, self.places[i], METRICS_PORT + i).call("GET", "/readyz")

    def client(self, i):
        """Returns a client beside replica i, with a session."""
        client = ChinwagClient(self.net, self.places[i], API_PORT + i)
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

    def requests(self, i, work, **numbers):
        return start_load(self.net, self.places[i], "chinwag", "cluster.toml", work, replica=i, **numbers)

    def held(self, i):
        """Returns the number of updates that replica i has."""
        page = Http(self.net, self.places[i], METRICS_PORT + i)
        page.call("GET", "/metrics")
        lines = [line for line in page.body.splitlines() if line.startswith("chinwag_updates_held")]
        return int(sum(float(line.split()[-1]) for line in lines))


class Etcd:
    """Three nodes. Site 0 leads. The election timeout is ten round trips, and at least a second."""

    def __init__(self, net):
        self.net = net
        self.members = [self.serve(i) for i in range(3)]
        assert until(90, self._first_leads, 0.5), "etcd does not start"

    def serve(self, i):
        peers = [f"http://{address(site)}:{ETCD_PEER_PORT}" for site in range(3)]
        own, heartbeat = f"http://127.0.0.1:{ETCD_PORT}", int(max(100, self.net.links[0][2].rtt_ms))
        return self.net.start(i, "etcd", "--listen-client-urls", own, "--advertise-client-urls", own, "--pre-vote",
                              "--heartbeat-interval", heartbeat, "--election-timeout", 10 * heartbeat,
                              *etcd_membership(peers, i), stderr=subprocess.DEVNULL)

    def is_ready(self, i):
        with contextlib.suppress(OSError):
            return Http(self.net, i, ETCD_PORT).call("GET", "/health")

    def client(self, i):
        return EtcdClient(self.net, i, ETCD_PORT)

    def _first_leads(self):
        with contextlib.suppress(OSError, KeyError, ValueError):
            statuses = [self._maintain(i, "status") for i in range(3)]
            ids = [status["header"]["member_id"] for status in statuses]
            self._maintain(ids.index(statuses[0]["leader"]), "transfer-leadership", targetID=ids[0])
            return all(status["leader"] == ids[0] for status in statuses)

    def _maintain(self, i, action, **body):
        connection = Http(self.net, i, ETCD_PORT)
        connection.call("POST", f"/v3/maintenance/{action}", body)
        return json.loads(connection.body)

    def requests(self, i, work, **numbers):
        return start_load(self.net, i, "etcd", f"127.0.0.1:{ETCD_PORT}", work, **numbers)


def start_load(net, site, *words, **numbers):
    """Starts the load generator inside a site."""
    options = [f"{name}={number}" for name, number in numbers.items()]
    return net.start(site, os.environ["CHINWAG_LOAD"], *words, *options, stdout=subprocess.PIPE)


def figures_of(load):
    output = load.communicate()[0]
    if load.returncode:
        raise Failure(f"the load exited with {load.returncode}")
    return json.loads(output)
