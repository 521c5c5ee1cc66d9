"""Uses the HTTP API through nginx, from Python and from pages of another origin in a headless Chromium.

The configuration of nginx is the one in docs/proxies.md. Arguments: the program `chinwag`, Chromium, nginx, and
optionally a directory for screenshots.
"""

import json
import os
import re
import signal
import sys
import urllib.error
import urllib.request

from chromium import TIMEOUT, Chromium, says
from servers import FULL_TOKEN, LIMITED_TOKEN, ROOT, Servers, until

sys.path.insert(0, os.path.join(ROOT, "clients", "python"))
from chinwag import Client, Error

# Proxies and browsers change or refuse these keys in a path.
ODD_KEYS = ["u//x", "u/me/../you", ".", "..", "", "a%2Fb?c#d"]

# The servers are on this machine, whatever the environment says about proxies.
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def status_of(url):
    try:
        return DIRECT.open(url, timeout=TIMEOUT).status
    except urllib.error.HTTPError as error:
        return error.code


def failure(request, *arguments):
    try:
        request(*arguments)
    except Error as error:
        return error.status, error.code, error.may_take_effect


def documented_server(address, upstream):
    with open(os.path.join(ROOT, "docs", "proxies.md")) as page:
        block = re.search(r"```nginx\n(.*?)```", page.read(), re.S)[1]
    return block.replace("listen 80;", f"listen {address};").replace("http://127.0.0.1:8080", upstream)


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


def main():
    program, chromium, nginx = sys.argv[1:4]
    pictures = sys.argv[4] if len(sys.argv) > 4 else None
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
        second = Chromium(chromium)
        servers.callback(second.close)
        presence(page, second, f"http://{site}", api, pictures)
        isolation(page, replicas)


main()
