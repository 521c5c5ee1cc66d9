"""Uses the HTTP API through nginx and HAProxy, from Python and from pages of another origin in a headless Chromium.

The configurations are those in the book, with other addresses and directories. Arguments: the program `chinwag`,
Chromium, nginx, HAProxy, and optionally a directory for screenshots.
"""

import errno
import http.client
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

from chromium import TIMEOUT, Chromium, says
from servers import FULL_TOKEN, LIMITED_TOKEN, ROOT, Servers, until

sys.path.insert(0, os.path.join(ROOT, "clients", "python"))
from chinwag import Client, Error

# Proxies and browsers change or refuse these keys in a path.
ODD_KEYS = ["u//x", "u/me/../you", ".", "..", "", "a%2Fb?c#d"]

# The servers are on this machine, whatever the environment says about proxies.
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# The addresses of clients of the load balancer. They are enough to reach every member.
USERS = [f"127.0.0.{number}" for number in range(1, 25)]

# The members in the book's block for HAProxy.
NAMES = ["paris.example.net", "ohio.example.net", "tokyo.example.net"]


def status_of(url):
    try:
        return DIRECT.open(url, timeout=TIMEOUT).status
    except urllib.error.HTTPError as error:
        return error.code
    except urllib.error.URLError:
        return None


def failure(request, *arguments):
    try:
        request(*arguments)
    except Error as error:
        return error.status, error.code, error.may_take_effect


def documented(heading, language, page="docs/operate/tokens-and-proxies.md"):
    """Returns the first block in this language after a heading of the book."""
    text = Path(ROOT, page).read_text()
    return re.search(rf"^## {heading}\n.*?```{language}\n(.*?)```", text, re.S | re.M)[1]


def documented_server(address, upstream):
    block = documented("nginx", "nginx")
    return block.replace("listen 80;", f"listen {address};").replace("http://127.0.0.1:8080", upstream)


def documented_settings(heading):
    """Returns the lines that a section adds to `[replica]`, without the address of the API."""
    return re.sub(r"(?m)^(\[replica\]|api = .*)\n", "", documented(heading, "toml"))


class Balancer:
    """The book's HAProxy in front of three addresses, and a client that keeps neither cookies nor connections."""

    def __init__(self, servers, program, members):
        self.address = servers.address()
        self.url, self.ca = f"https://{self.address}", f"{servers.directory}/site.pem"
        config = documented("Load balancers", "haproxy")
        config = config.replace("bind :443", f"bind {self.address}").replace("/etc/haproxy", servers.directory)
        for name, member in zip(NAMES, members):
            config = config.replace(f"{name}:8080", member)
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.log = servers.haproxy(program, config)

    def begin(self, method, path, body=None, user=USERS[0], headers={}):
        connection = http.client.HTTPSConnection(self.address, timeout=TIMEOUT, source_address=(user, 0), context=self.tls)
        connection.request(method, path, body, {"Authorization": f"Bearer {FULL_TOKEN}", "Connection": "close", **headers})
        return connection

    def send(self, method, path, body=None, session="", user=USERS[0]):
        return self.begin(method, path, body, user, {"Chinwag-Session": session}).getresponse()

    def statuses(self, method, path, body=None):
        """Sends a request from each address."""
        return {self.send(method, path, body, user=user).status for user in USERS}


def certify(servers: Servers, path: str, names: list[str]) -> None:
    """Writes a certificate for these names to PATH.pem and its key to PATH.key. The members' authority signs it."""
    alternatives = ",".join(f"DNS:{name}" for name in names)
    servers.run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                "-CA", "members-ca.pem", "-CAkey", "members-ca.key", "-subj", f"/CN={names[0]}",
                "-addext", f"subjectAltName={alternatives}", "-addext", "basicConstraints=CA:FALSE",
                "-out", f"{path}.pem", "-keyout", f"{path}.key")


def read_until(watch, text):
    """Reads the lines of a watch up to one that begins with this regular expression."""
    end = time.monotonic() + TIMEOUT
    while not re.match(text, line := watch.readline().decode()):
        assert line and time.monotonic() < end, f"the watch has not sent `{text}`"


def run(page, api, body, token=FULL_TOKEN):
    """Runs the body of an async function on the page, with `Client`, a `client`, and the URL `api`."""
    return page.evaluate(f"""(async () => {{
        const {{ Client }} = await import('/clients/typescript/index.js');
        const api = {json.dumps(api)};
        const client = new Client(api, {json.dumps({"token": token} if token else {})});
        {body} }})()""")


def python_client(api, direct, broken):
    client = Client(api, token=FULL_TOKEN)
    changes = client.watch(prefix="u/")
    assert next(changes)["kind"] == "complete"
    for key in ODD_KEYS:
        client.put(key, f"python {key}")
    assert next(changes)["key"] in ODD_KEYS
    stored = dict(Client(direct, session=client.session).entries())
    assert stored == {key: [f"python {key}"] for key in ODD_KEYS}, stored

    # The largest value passes, and an error page of nginx keeps its status.
    client.put("large", bytes(1 << 20))
    client.delete("large")
    assert failure(client.put, "large", "x" * 9_000_000) == (413, "request_too_large", False)
    until(lambda: failure(Client(broken, timeout=0.3).get, "k") == (502, "no_answer", False))
    print("ok Python through nginx: a path, a watch, odd keys, large values, error pages")


def keys_in_paths(api: str, direct: str) -> None:
    """nginx would normalise each of these paths to that of another key."""
    keys = {"p//x": "p//x", "p/a/../b": "p/a/../b", "p%2F%2Fy": "p//y", "p/%252F%3F+%20": "p/%2F?+ "}
    headers = {"Authorization": f"Bearer {FULL_TOKEN}"}

    for path, key in keys.items():
        DIRECT.open(urllib.request.Request(f"{api}/v1/kv/{path}", key.encode(), headers, method="PUT"), timeout=TIMEOUT)

    client = Client(direct)
    client.get("p", fresh=True)
    stored = dict(client.entries("p"))
    assert stored == {key: [key] for key in keys.values()}, stored
    request = urllib.request.Request(f"{api}/v1/kv/p//x?raw=true", headers=headers)
    assert DIRECT.open(request, timeout=TIMEOUT).read() == b"p//x"
    assert status_of(api.replace("/db", "/other/../db/readyz")) == 400
    client.delete_prefix("p")
    print("ok nginx passes on the key in a path unchanged")


def page_of_another_origin(page, api, direct):
    values = run(page, api, f"""const found = [];
        for (const key of {json.dumps(ODD_KEYS)}) {{
            await client.put(key, `browser ${{key}}`);
            found.push(...(await client.lookup(key)).values);
        }}
        return [found, client.session];""")
    assert values[0] == [{"text": f"browser {key}"} for key in ODD_KEYS], values
    stored = dict(Client(direct, session=values[1]).entries())
    assert stored == {key: [f"browser {key}"] for key in ODD_KEYS}, stored

    # The page can read errors, use ordered updates and bytes, and watch more keys than it has connections.
    assert run(page, api, "return client.get('u//x').catch((error) => error.status)", "unknown") == 401
    assert run(page, api, """return client.withLock('printer', { ttlMs: 600_000 }, async (lock) => {
        await client.put('bytes', Uint8Array.of(0, 255));
        return [lock.fence > 0, ...(await client.get('bytes', { fresh: true })).bytes]; })""") == [True, 0, 255]
    changed = run(page, api, """const keys = Array.from({ length: 12 }, (_, n) => `many/${n}`);
        const changes = client.watch({ keys });
        await changes.next();
        const changed = [];
        for (const key of keys) {
            await client.put(key, 'new');
            changed.push((await changes.next()).value.key);
        }
        await changes.return();
        return changed;""")
    assert changed == [f"many/{n}" for n in range(12)], changed
    print("ok JavaScript on a page of another origin: odd keys, errors, a lock, twelve keys in one watch")


def burst_of_plain_requests(page: Chromium, api: str) -> list[str]:
    """Sends 300 requests at once with `fetch`, whose session is only in cookies. Returns the written paths."""
    page.open(f"{api}/readyz")
    page.wait(f"location.href === '{api}/readyz' && document.readyState === 'complete'")
    page.evaluate(f"""window.send = (path, options) => fetch('{api}' + path,
        {{ headers: {{ Authorization: 'Bearer {FULL_TOKEN}' }}, ...options }})
        .then(async (response) => [response.status, await response.text()])""")

    paths = [f"/v1/kv/burst/{number}" for number in range(150)]
    results = page.evaluate(f"""Promise.all({json.dumps(paths)}.flatMap((path) =>
        [send(path, {{ method: 'PUT', body: path }}), send('/v1/kv/burst/absent')]))""")
    # HAProxy may refuse some requests, because it limits those in progress.
    assert {status for status, _ in results} - {503} == {200, 404}, results

    written = [path for path, (status, _) in zip(paths, results[::2]) if status == 200]
    for path in written:
        found = page.evaluate(f"send('{path}?raw=true')")
        assert found == [200, path], found
    return written


def burst_through_nginx(page: Chromium, api: str) -> None:
    assert len(burst_of_plain_requests(page, api)) == 150

    # The other pages of this host get the cookies too.
    assert page.evaluate("fetch('/absent').then((response) => response.status)") == 404
    print("ok a page works after 300 concurrent requests through nginx")


def event_source(page, api, without_tokens):
    """`EventSource` cannot send a token, so it works only with a server that wants none."""
    first_event = """return new Promise((resume) => {
        const source = new EventSource(`${api}/v1/watch?key=k`);
        source.onmessage = source.onerror = (event) => { source.close(); resume(event.type); }; })"""
    assert [run(page, url, first_event) for url in (api, without_tokens)] == ["error", "message"]
    print("ok EventSource works without tokens only")


def page_of_an_unlisted_origin(page, api, without_tokens):
    for url in (api, without_tokens):
        outcome = run(page, url, f"""const short = new Client(api, {{ token: '{FULL_TOKEN}', timeoutMs: 300 }});
            await fetch(`${{api}}/v1/update`, {{ method: 'POST', mode: 'no-cors', body: '{{"delete":"u//x"}}' }});
            return short.get('u//x').catch((error) => error.code);""")
        # The time can run out between two attempts, or during one.
        assert outcome in ("no_answer", "timeout"), outcome
    assert Client(without_tokens).get("u//x")
    print("ok a page of an unlisted origin can neither read nor write")


def data_page_below_a_path(page, api, direct):
    page.open(api)
    page.wait(says("#about", "Enter a token"))
    page.fill("#access [name=token]", FULL_TOKEN)
    page.click("#access button")
    page.wait(says("[data-key='u/me/../you']", "browser"))
    page.click("[data-key='u/me/../you'] button")
    page.fill("#edit [name=text]", "edited")
    page.click("#save")
    page.wait(says("#done", "Saved"))
    assert [Client(direct).get(key) for key in ("u/me/../you", "u/you")] == ["edited", None]
    print("ok the data page below a path")


def presence(page, second, site, api, pictures):
    def join(browser, name, options=""):
        browser.open(f"{site}/crates/chinwag/examples/presence.html#api={api}&token={LIMITED_TOKEN}{options}")
        browser.wait("/^\\d+$/.test(document.getElementById('count').textContent)")
        browser.fill("#name", name)
        browser.click("button")

    with open(os.path.join(ROOT, "crates", "chinwag", "examples", "presence.html")) as file:
        assert len(file.readlines()) < 100
    page.problems.clear()
    page.look(560, 340)
    join(page, "Ann")
    join(second, "Bob", "&ttl_ms=2000")
    Client(api, token=LIMITED_TOKEN).put("presence/script", "Carla <from Python>", ttl=3600)
    page.wait("document.getElementById('people').innerText === 'Ann\\nBob\\nCarla <from Python>'")
    if pictures:
        page.picture(os.path.join(pictures, "presence.png"))

    # The page of Bob says no goodbye.
    second.close()
    page.wait("document.getElementById('people').innerText === 'Ann\\nCarla <from Python>'")
    assert page.problems == [], page.problems
    print("ok the presence page: a name expires after its browser has ended")


def isolation(page, replicas):
    """A watcher learns that its replica has lost the others, and that they are back."""
    run(page, replicas[0]["url"], """window.reports = [];
        const changes = client.watch({ key: 'quiet' });
        await changes.next();
        (async () => { for await (const { kind } of changes) reports.push(kind); })();""", None)
    try:
        for replica in replicas[1:]:
            os.kill(replica["pid"], signal.SIGSTOP)
        page.wait("reports.at(-1) === 'disconnected'")
    finally:
        for replica in replicas[1:]:
            os.kill(replica["pid"], signal.SIGCONT)
    page.wait("reports.at(-1) === 'connected'")
    print("ok a watch reports an isolated replica")


def deployed_replica_behind_nginx(program, nginx):
    """The config file of a deployment gets an API, first without the tokens of the section about nginx."""
    with Servers(program) as servers:
        proxy, gossip, pages, api = (servers.address() for _ in range(4))
        config = documented("Create a cluster", "toml", "docs/operate/deployment.md")
        local = {"replicas": [gossip], "listen": gossip, "data_dir": "data", "http_listen": pages.split(":")[1]}
        for name, value in local.items():
            config = re.sub(rf"(?m)^{name} = .*", f"{name} = {json.dumps(value)}", config)

        def serve(settings):
            settings += f'api = "{api.split(":")[1]}"\n'
            path = servers.write("cluster.toml", config.replace("[replica]\n", f"[replica]\n{settings}"))
            process = servers.start(program, "serve", "--config", path, stderr=subprocess.DEVNULL)
            until(lambda: status_of(f"http://{proxy}/db/readyz") == 200)
            return process

        servers.write_tokens("tokens.toml")
        servers.run(program, "keygen", "ring", "--members", "paris")
        os.rename(f"{servers.directory}/ring.paris", f"{servers.directory}/keys.pem")
        servers.run(program, "init", "--config", servers.write("cluster.toml", config))
        servers.nginx(nginx, documented_server(proxy, f"http://{api}"))

        replica = serve("")
        Client(f"http://{api}").put("door", "open")
        stranger = Client(f"http://{proxy}/db")
        assert failure(stranger.delete, "door") == (403, "other_site", False)
        assert failure(stranger.get, "door") == (403, "other_site", False)

        replica.terminate()
        replica.wait(TIMEOUT)
        serve(documented_settings("nginx"))
        assert Client(f"http://{proxy}/db", token=FULL_TOKEN).get("door") == "open"
    print("ok an API behind nginx serves nobody until it has tokens")


def balancer_avoids_failed_members(servers, nginx, haproxy, member):
    """nginx stands in for a member that is not ready, and for members that crash during each update."""
    unready, stopped, *crashing = (servers.address() for _ in range(5))
    certify(servers, "stand-in", NAMES)
    servers.nginx(nginx, f"""
        ssl_certificate stand-in.pem; ssl_certificate_key stand-in.key;
        log_format scheme $http_x_forwarded_proto;
        server {{ listen {unready} ssl; location = /readyz {{ return 503; }} location / {{ return 204; }} }}
        server {{ {"".join(f"listen {address} ssl;" for address in crashing)}
                  location = /readyz {{ return 200; }}
                  location / {{ access_log updates.log scheme; return 444; }} }}""")

    balancer = Balancer(servers, haproxy, [unready, stopped, member])
    until(lambda: "ready/paris is DOWN" in balancer.log())
    assert balancer.statuses("GET", "/v1/kv") == {200}

    balancer = Balancer(servers, haproxy, [unready, stopped, unready])
    until(lambda: "'ready' has no server available" in balancer.log())
    assert balancer.statuses("GET", "/v1/kv") == {204}

    balancer = Balancer(servers, haproxy, crashing)
    assert balancer.send("PUT", "/v1/kv/door", "open").status == 502
    assert Path(servers.directory, "updates.log").read_text() == "https\n"
    print("ok HAProxy avoids members that are not ready, marks a request as proxied, and sends it only once")


def balancer_checks_names(servers: Servers, haproxy: str, members: list[str]) -> None:
    # This name is too long for DNS, so it fails without a query.
    unresolvable = f"{'x' * 64}.invalid:8080"
    balancer = Balancer(servers, haproxy, [unresolvable, members[0], members[2]])

    until(lambda: "ready/ohio is DOWN" in balancer.log())
    assert balancer.statuses("GET", "/v1/kv") == {200}

    # Now no member is ready, so the requests themselves meet the wrong certificates.
    balancer = Balancer(servers, haproxy, members[1:] + members[:1])
    until(lambda: "'ready' has no server available" in balancer.log())
    assert balancer.send("GET", "/v1/kv").status == 503
    print("ok HAProxy starts without a member's address, and refuses the certificate of another member")


def burst_through_the_balancer(servers: Servers, balancer: Balancer, disk: str, page: Chromium) -> None:
    # The links are still intact, because the burst can delay a health check, which moves the page to another member.
    written = burst_of_plain_requests(page, balancer.url)
    until(lambda: balancer.statuses("GET", written[-1]) == {200})

    # The other members lack the page's next write, and must learn that from its cookies.
    path = "/v1/kv/burst/last"
    servers.run(servers.program, "cluster", "cut", "--dir", disk)
    until(lambda: page.evaluate(f"send('{path}', {{ method: 'PUT', body: 'cut' }})")[0] == 200)
    cookies = page.call("Network.getCookies")["cookies"]
    headers = {"Cookie": "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in cookies)}
    reads = [balancer.begin("GET", path, user=user, headers=headers) for user in USERS]
    assert {read.getresponse().status for read in reads} == {200, 503}

    servers.run(servers.program, "cluster", "heal", "--dir", disk)
    until(lambda: balancer.statuses("GET", path) == {200})
    print("ok a page reads its own writes after 300 concurrent requests through HAProxy")


def balancer_limits_requests(balancer):
    """All requests come from one address, so they go to one member."""
    limit = int(re.search(r"maxconn (\d+)", documented("Load balancers", "haproxy"))[1])
    watches = [balancer.send("GET", "/v1/watch?key=quiet") for _ in range(limit + 1)]
    assert {watch.status for watch in watches} == {200}
    assert balancer.send("GET", "/v1/kv").status == 200

    # These requests stay in progress, because their bodies never arrive.
    unfinished = [balancer.begin("PUT", "/v1/kv/slow", headers={"Content-Length": "1"}) for _ in range(limit)]
    until(lambda: balancer.send("GET", "/v1/kv").status == 503)

    for connection in unfinished + watches:
        connection.close()
    until(lambda: balancer.send("GET", "/v1/kv").status == 200)
    print("ok HAProxy limits the requests in progress, but not the watches")


def balancer_during_a_cut(servers, balancer, disk, page):
    """All links are cut, so a session fails at every member but the one at which it has written."""
    watches = [balancer.send("GET", "/v1/watch?key=quiet", user=user) for user in USERS]
    servers.run(servers.program, "cluster", "cut", "--dir", disk)
    for watch in watches:
        read_until(watch, "event: isolated")

    for user in USERS:
        session = ""
        for method, body in [("PUT", "milk"), ("GET", None)] * 2:
            response = balancer.send(method, f"/v1/kv/carts/{user}", body, session, user)
            assert response.status == 200, response.read()
            session = response.headers["Chinwag-Session"]
    assert len({balancer.send("GET", "/v1/kv", user=user).read() for user in USERS}) == 3, "a member is idle"

    client = Client(balancer.url, token=FULL_TOKEN, ca=balancer.ca)
    client.put("door", "open")
    assert client.get("door") == "open"
    assert run(page, balancer.url, "await client.put('door', 'shut'); return client.get('door')") == {"text": "shut"}

    servers.run(servers.program, "cluster", "heal", "--dir", disk)
    for watch in watches:
        read_until(watch, "event: connected")
    print("ok HAProxy during a cut: session tokens, Python and JavaScript")


def balancer_with_full_disks(balancer, disk, watch):
    """`watch` has seen the key `old`, and has been idle since."""
    # After this value, each journal has room for a deletion, but not for a megabyte.
    assert balancer.send("PUT", "/v1/kv/new", "x" * 100_000).status == 200
    until(lambda: balancer.statuses("GET", "/v1/kv/old") | balancer.statuses("GET", "/v1/kv/new") == {200})

    # The members share this disk, so one could take the reserve that another has released for itself.
    for reserve in Path(disk).glob("*/reserve"):
        reserve.unlink()
    try:
        Path(disk, "filler").write_bytes(bytes(64 << 20))
    except OSError as error:
        assert error.errno == errno.ENOSPC, error
    # A member notices its full disk only when it writes.
    assert balancer.statuses("PUT", "/v1/kv/new", "x" * (1 << 20)) == {507}
    until(lambda: "'ready' has no server available" in balancer.log())

    assert balancer.statuses("GET", "/v1/kv/old") == {200}
    # The server sends a comment when the watch has been idle for as long as it ever is.
    read_until(watch, ":")
    assert balancer.send("DELETE", "/v1/kv/old").status == 200
    read_until(watch, 'data: .*"delete"')
    print("ok HAProxy with full disks: reads, a deletion, and an idle watch")


def load_balancer(program, nginx, haproxy, page, site):
    with Servers(program) as servers:
        replicas = servers.cluster("--api-origin", site)
        members = [replica["url"].removeprefix("http://") for replica in replicas]
        servers.write_tokens("cluster/tokens.toml")
        servers.certificate("members-ca.pem", "members-ca.key")
        servers.certificate("site.pem", "site.pem")
        for number, name in enumerate(NAMES):
            certify(servers, f"cluster/{name}", [name])
            settings = documented_settings("Tokens").replace("certificate.pem", f"{name}.pem").replace("key.pem", f"{name}.key")
            config = Path(servers.directory, "cluster", f"rm{number}.toml")
            config.write_text(config.read_text().replace("[replica]\n", f"[replica]\n{settings}"))
        disk = servers.restart_on_small_disk("")
        page.call("Security.setIgnoreCertificateErrors", ignore=True)
        for replica in replicas:
            until(lambda: status_of(f"http://{replica['http']}/readyz") == 200)
        balancer = Balancer(servers, haproxy, members)

        balancer_during_a_cut(servers, balancer, disk, page)
        # This watch begins early, so that other tests run while it is idle.
        assert balancer.send("PUT", "/v1/kv/old", "junk").status == 200
        watch = balancer.send("GET", "/v1/watch?key=old")
        read_until(watch, "data: .*junk")
        balancer_limits_requests(balancer)
        balancer_checks_names(servers, haproxy, members)
        balancer_avoids_failed_members(servers, nginx, haproxy, members[2])
        burst_through_the_balancer(servers, balancer, disk, page)
        balancer_with_full_disks(balancer, disk, watch)


def main():
    program, chromium, nginx, haproxy = sys.argv[1:5]
    pictures = sys.argv[5] if len(sys.argv) > 5 else None
    deployed_replica_behind_nginx(program, nginx)
    with Servers(program) as servers:
        proxy, site, unlisted, broken = (servers.address() for _ in range(4))
        allowed = ["--api-origin", f"http://{site}"]
        replicas = servers.cluster(*allowed)
        direct = replicas[0]["url"]
        gateway = servers.gateway(*allowed)
        servers.nginx(nginx, f"""{documented_server(proxy, gateway)}
            server {{ listen {site}; listen {unlisted}; root "{ROOT}"; location = /favicon.ico {{ return 204; }}
                      location = / {{ default_type text/html; return 200 "<title>Empty</title>"; }} }}
            server {{ listen {broken}; location / {{ proxy_pass http://unix:{servers.directory}/absent:; }} }}""")
        api = f"http://{proxy}/db"

        for url in (api, direct):
            until(lambda: status_of(f"{url}/readyz") == 200)
        assert status_of(f"{api}/v1/kv") == 401
        print("ok the health check needs no token")
        python_client(api, direct, f"http://{broken}")
        keys_in_paths(api, direct)

        page = Chromium(chromium)
        servers.callback(page.close)
        page.open(f"http://{site}/")
        page.wait(f"location.host === '{site}'")
        page_of_another_origin(page, api, direct)
        event_source(page, api, direct)
        page.open(f"http://{unlisted}/")
        page.wait(f"location.host === '{unlisted}'")
        page_of_an_unlisted_origin(page, api, direct)
        data_page_below_a_path(page, api, direct)
        burst_through_nginx(page, api)
        second = Chromium(chromium)
        servers.callback(second.close)
        presence(page, second, f"http://{site}", api, pictures)
        isolation(page, replicas)
        load_balancer(program, nginx, haproxy, page, f"http://{site}")


main()
