"""Watches a running cluster in a headless Chromium, stops some replicas, and checks the page.

Arguments: the program `chinwag`, Chromium, and optionally a directory for screenshots.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from urllib.parse import urlsplit

from chromium import ALT, CTRL, META, TIMEOUT, Chromium, marks_as_old, says
from servers import Servers, hung

# How long to wait for a process, which a failed test may have left stopped.
END_WITHIN = 20


class Cluster:
    """Three replicas and their page."""

    def __init__(self, program, directory, *options):
        self.program, self.directory = program, directory
        words = ["cluster", "--replicas", "3", "--service", "set", "--watch", "--json", "--dir", directory]
        self.process = subprocess.Popen(
            [program, *words, *options], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        silent = threading.Timer(TIMEOUT, self.process.kill)
        silent.start()
        started = json.loads(self.process.stdout.readline())
        silent.cancel()
        self.base = started["watch"]
        self.again = []
        self.pids = [replica["pid"] for replica in started["replicas"]]

    def stop(self, *replicas):
        for replica in replicas:
            os.kill(self.pids[replica], signal.SIGSTOP)

    def go_on(self, *replicas):
        for replica in replicas:
            os.kill(self.pids[replica], signal.SIGCONT)

    def kill(self, replica):
        os.kill(self.pids[replica], signal.SIGKILL)

    def start(self, replica):
        """Restarts a killed replica."""
        config = os.path.join(self.directory, f"rm{replica}.toml")
        process = subprocess.Popen([self.program, "serve", "--config", config], stderr=subprocess.DEVNULL)
        self.again.append(process)
        self.pids[replica] = process.pid

    def command(self, word, at, *words, of="ann"):
        """Starts a client command in a session."""
        return subprocess.Popen(
            [self.program, word, "--config", os.path.join(self.directory, "cluster.toml"),
             "--session", os.path.join(self.directory, of), "--timeout-ms", "60000", "--replica", str(at), *words],
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)

    def add(self, at, element, of="ann"):
        said = self.command("update", at, "add", element, of=of).communicate(timeout=TIMEOUT)[0]
        assert said.startswith("recorded at"), said

    def close(self):
        self.go_on(0, 2)
        for process in [self.process, *self.again]:
            process.terminate()
            process.wait(END_WITHIN)


def text(page, where):
    return page.evaluate(f"document.querySelector({json.dumps(where)})?.innerText ?? ''")


def gossip_flows_and_all_become_equal(page, cluster):
    cluster.add(0, "milk")
    page.open(cluster.base)
    page.wait(says("#about", "3 of 3 replicas answer"))
    page.wait("/^local-\\w+ · set/.test(document.querySelector('#cluster')?.innerText)")
    page.wait("document.querySelectorAll('#links .tag.stable').length === 6")
    # Gossip is visible only until the replicas have converged, so record that it appeared.
    page.evaluate("""{ const seen = (where) => document.querySelector(where) !== null;
        new MutationObserver(() => {
          if (seen("[data-link='rm0-rm1'] .flows") && seen('#ring .flows')) document.body.dataset.flowed = 'yes';
        }).observe(document.getElementById('links'), { childList: true, subtree: true }); }""")
    cluster.add(0, "oil")
    page.wait("document.body.dataset.flowed === 'yes'")
    page.wait("document.querySelectorAll('#links .tag.stable').length === 6")
    page.wait("document.querySelectorAll('.flows').length === 0")
    for replica in ["rm0", "rm1", "rm2"]:
        page.wait(says(f"[data-party={replica}] dl", "[2,0,0]"))


def a_click_cuts_and_heals_a_link(page):
    for button, cut in [("cut", 2), ("delay", 0), ("heal", 0)]:
        page.click(f"#rm0-rm2 [name={button}]")
        page.wait(f"document.querySelector('#rm0-rm2 [aria-pressed=true]').name === '{button}'")
        page.wait(f"document.querySelectorAll('#ring .cut').length === {cut}")


def a_stopped_peers_lag_is_seen(page, cluster):
    cluster.kill(1)
    cluster.add(0, "bread")
    cluster.add(2, "salt")
    page.wait(says("[data-party=rm1]", "does not answer"))
    page.wait(says("[data-link='rm0-rm1']", "lacks 2"))
    page.wait(says("[data-link='rm2-rm1']", "lacks 2"))
    page.wait(says("[data-link='rm0-rm2']", "in sync"))
    # The links with the largest lag come first, and the picture agrees with the table.
    page.wait("document.querySelector('#links tbody tr').dataset.link.endsWith('-rm1')")
    page.wait("document.querySelectorAll('#ring .behind').length === 2")
    label = page.evaluate("document.querySelector('#ring svg').getAttribute('aria-label')")
    assert label == "Gossip: rm1 lacks 2 of rm0, rm1 lacks 2 of rm2", label
    page.wait("document.querySelectorAll('#ring .silent').length === 1")
    assert "2 of 3 replicas answer" in text(page, "#about")


def a_held_back_query_is_seen_and_leaves(page, cluster):
    cluster.stop(0, 2)
    cluster.start(1)
    query = cluster.command("query", 1)
    page.wait(says("#about", "1 query is blocked"))
    page.wait(says("[data-party=rm1]", "waits for rm0:3"))
    assert "BLOCKED QUERIES" in text(page, "[data-party=rm1]").upper()
    assert "holds 1" in text(page, "#ring"), text(page, "#ring")
    cluster.go_on(0, 2)
    said = query.communicate(timeout=TIMEOUT)[0].split()
    assert said == ["bread", "milk", "oil", "salt"], said
    page.wait(says("#about", "3 of 3 replicas answer"))
    page.wait(says("#about", "0 queries are blocked"))
    page.wait("document.querySelectorAll('#links .tag.stable').length === 6")


def it_pauses(page):
    page.press("p")
    page.wait("document.body.classList.contains('paused')")
    assert text(page, "#pause") == "Resume"
    for button in ["cut", "heal"]:
        page.click(f"#rm0-rm2 [name={button}]")
        page.wait(f"document.querySelector('#rm0-rm2 [aria-pressed=true]').name === '{button}'")
    page.press("p")
    looks = page.evaluate("document.body.dataset.looks")
    page.wait(f"document.body.dataset.looks !== '{looks}'")


def it_leaves_shortcuts_to_the_browser(page):
    for modifier in (ALT, CTRL, META):
        page.press("p", modifier)
        assert text(page, "#pause") == "Pause", modifier


def it_keeps_a_selection(page):
    page.evaluate("getSelection().selectAllChildren(document.querySelector('[data-party=rm0] dt'))")
    looks = page.evaluate("Number(document.body.dataset.looks)")
    page.wait(f"document.body.dataset.looks > {looks + 1}")
    assert page.evaluate("String(getSelection())") == "value"


def it_fits_a_phone_and_needs_nothing_from_elsewhere(page, cluster, pictures):
    # The partition of the README: rm2 blocks Ann's query on an update of rm0.
    for link in ["rm0-rm2", "rm1-rm2"]:
        page.click(f"#{link} [name=cut]")
    page.wait("document.querySelectorAll('#ring .cut').length === 4")
    cluster.add(0, "milk")
    cluster.add(2, "tea", of="bob")
    query = cluster.command("query", 2)
    page.wait(says("#about", "1 query is blocked"))
    page.wait(says("[data-link='rm2-rm0']", "lacks 1"))
    for replica, value in [("rm0", "milk"), ("rm1", "milk"), ("rm2", "tea")]:
        page.wait(f"document.querySelector('[data-party={replica}] .value dd')?.innerText === '{value}'")
    for name, width, height, dark in [("", 1280, 960, False), ("-dark", 1280, 960, True),
                                      ("-phone", 390, 844, False)]:
        page.look(width, height, dark)
        looks = page.evaluate("document.body.dataset.looks")
        page.wait(f"document.body.dataset.looks !== '{looks}'")
        widest = page.evaluate("document.scrollingElement.scrollWidth")
        assert widest <= width, f"live{name}: {widest} pixels wide"
        if pictures:
            page.picture(os.path.join(pictures, f"live{name}.png"))
    page.look(1280, 960)
    page.click("#rm0-rm2 [name=heal]")
    assert "milk" in query.communicate(timeout=TIMEOUT)[0]
    loaded = page.evaluate("performance.getEntriesByType('resource').map((entry) => entry.name).join(' ')")
    assert all(name.startswith(cluster.base) for name in loaded.split()), loaded


def it_shows_old_data(page, pictures, name):
    marks_as_old(page, "#gossip", "#parties")
    assert page.evaluate("document.querySelectorAll('#switches :enabled').length") == 0
    if pictures:
        page.picture(os.path.join(pictures, f"live-{name}.png"))


def it_works_again(page):
    page.wait(says("body:not(.unheard) #about", "3 of 3 replicas answer"))
    a_click_cuts_and_heals_a_link(page)


def it_survives_a_hang(page, cluster, pictures):
    page.click("#rm1-rm2 [name=heal]")
    page.wait("document.querySelectorAll('#ring .cut').length === 0")
    with hung([cluster.process.pid, *cluster.pids]):
        it_shows_old_data(page, pictures, "hung")
    it_works_again(page)


def it_shows_only_real_links_of_a_read_replica(page, cluster):
    cluster.add(0, "milk")
    page.open(cluster.base)
    page.wait(says("[data-link='rm0-rm3']", "in sync"))
    page.wait(says("#about", "4 of 4 replicas answer"))
    assert "?" not in text(page, "#links"), text(page, "#links")


def it_shortens_the_requests_of_the_data_page(page, program, pictures):
    with Servers(program) as servers:
        url = servers.cluster("--watch")[0]["url"]
        page.open(f"{url}/")
        page.wait(says("#about", "No keys here"))

        # The record stays in the log while rm2 lacks it.
        servers.change_links("cut", "rm2")
        page.fill("#edit [name=key]", "door")
        page.click("#save")
        page.wait(says("#done", "Saved"))
        page.open(servers.live_view)
        page.wait(says("[data-party=rm0] table", "stable"))

        if pictures:
            page.picture(os.path.join(pictures, "live-request.png"))
        hidden = page.evaluate("""[...document.querySelectorAll('#parties .scroll')]
            .map((table) => table.scrollWidth - table.clientWidth)""")
        assert not any(hidden), f"{hidden} pixels are outside the cards"
        page.open("about:blank")


def main():
    program, chromium = sys.argv[1:3]
    pictures = sys.argv[3] if len(sys.argv) > 3 else None
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(program, directory)
        page = Chromium(chromium)
        try:
            page.look(1280, 960)
            gossip_flows_and_all_become_equal(page, cluster)
            a_click_cuts_and_heals_a_link(page)
            a_stopped_peers_lag_is_seen(page, cluster)
            a_held_back_query_is_seen_and_leaves(page, cluster)
            it_pauses(page)
            it_leaves_shortcuts_to_the_browser(page)
            it_keeps_a_selection(page)
            # A replica that was started by hand bypasses the links, so the partition needs a new start.
            page.open("about:blank")
            cluster.close()
            cluster = Cluster(program, os.path.join(directory, "second"))
            page.open(cluster.base)
            page.wait(says("#about", "3 of 3 replicas answer"))
            it_fits_a_phone_and_needs_nothing_from_elsewhere(page, cluster, pictures)
            assert page.problems == [], page.problems
            it_survives_a_hang(page, cluster, pictures)

            cluster.close()
            it_shows_old_data(page, pictures, "stopped")
            cluster = Cluster(program, cluster.directory)
            it_works_again(page)

            # If another program has taken its port, the page moves to a free one.
            page.open("about:blank")
            cluster.close()
            with socket.create_server(("127.0.0.1", urlsplit(cluster.base).port)):
                cluster = Cluster(program, cluster.directory)
            page.open(cluster.base)
            it_works_again(page)

            cluster.close()
            cluster = Cluster(program, os.path.join(directory, "third"), "--read-replicas", "1")
            it_shows_only_real_links_of_a_read_replica(page, cluster)
            it_shortens_the_requests_of_the_data_page(page, program, pictures)
            print("ok the live view: gossip, lag, a held-back query, a phone, a hang, restarts, a read replica")
        finally:
            page.close()
            if cluster.process.poll() is None:
                cluster.close()


main()
