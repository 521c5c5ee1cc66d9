"""The cost of a web page in the shops of ../clients. `web_servers.py` starts them and their stores."""

import random
import re
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from . import site_clusters
from .network import Network, address, now
from .servers import Chinwag, Failure
from .table import HEAD, Row, number, print_head, print_row
from .web_servers import DefaultValkey, Postgres, Shop, cpu_s_by_process, requests_to

# Each user logs in, and then repeats this tour.
TOUR = ["home", "browse", "browse", "home", "search", "home", "browse", "buy", "home", "home"]
USERS, DJANGO_WORKERS, CATALOGUE_PAGES = 8, 4, 5

# The least ratios of the rate of pages to that with Valkey. Each is at most 0.6 of the ratio in the book.
TARGETS = {"Django": 0.3, "Express": 0.22}


def web(bench, options):
    """the pages of a shop in Django and in Express, beside Valkey and PostgreSQL; prints its own tables"""
    print_head("One site", "Requests a page", "CPU of shop + store, µs", "Rate, to Valkey", "Range")
    django = at_one_site(bench, options, "Django", {"PostgreSQL": Postgres, "chinwag": Chinwag})
    express = at_one_site(bench, options, "Express", {"chinwag": Chinwag})

    print_head(f"Sites {options.web_rtt_ms} ms apart, ms", "Only reads", "Saves the session",
               "Rate limit and a miss", "Mean")
    at_distant_sites(bench, options)

    print(f"\n{HEAD}")
    yield from [django, express]


def at_one_site(bench, options, framework, systems):
    """Prints a row for Valkey and for each other store, and returns the `Row` that judges chinwag.

    The stores take turns, because a machine's speed varies.
    """
    shops = {}
    for name, system in ({"Valkey": DefaultValkey} | systems).items():
        store = Chinwag.started(bench, name=framework) if system is Chinwag else system.started(bench)
        port = store.api if system is Chinwag else store.port
        shop = Shop.started(bench, framework, store.system, [f"127.0.0.1:{port}"], DJANGO_WORKERS)
        shops[name] = shop, store

    # Node.js needs thousands of pages to compile the code.
    warm_up_tours = options.web_warm_up_tours if framework == "Express" else 1
    requests = {}
    for name, (shop, store) in shops.items():
        visit(shop, tours_min=warm_up_tours)
        requests[name] = requests_per_page(shop, store)

    samples = {name: [] for name in shops}
    for _ in range(options.web_rounds):
        for name, (shop, store) in shops.items():
            samples[name].append(sample(shop, store, 2 * options.sample_ms / 1000))

    for name, rounds in samples.items():
        rates, shop_us, store_us = zip(*rounds)
        ratios = [rate / of_valkey for rate, (of_valkey, _, _) in zip(rates, samples["Valkey"])]
        cpu = " + ".join(number(round(statistics.median(us), -1)) for us in (shop_us, store_us))
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}" if name != "Valkey" else ""
        print_row(f"{framework}, {name}", f"{requests[name]:.1f}", cpu, f"{statistics.median(ratios):.2f}",
                  spread)

    bench.close()

    ours, theirs = (statistics.median(rate for rate, _, _ in samples[name]) for name in ("chinwag", "Valkey"))
    return Row(f"{framework}, one site", ours, "pages per s", "valkey", theirs, at_least=TARGETS[framework])


def at_distant_sites(bench, options):
    """Prints a row for each shop at site 1. The primaries are at site 0, and chinwag is at three sites."""
    with Network(options.web_rtt_ms, mbit=1000) as net:
        site_clusters.Chinwag(net)
        chinwag = f"127.0.0.1:{site_clusters.API_PORT + 1}"
        with net.at(0):
            postgres = f"{address(0)}:{Postgres.started(bench).port}"
            valkey = f"{address(0)}:{DefaultValkey.started(bench).port}"
        with net.at(1):
            read_replica = DefaultValkey.started(bench, "--replicaof", *valkey.split(":")).address

        for framework, name, store, addresses in [
            ("Django", "distant PostgreSQL", "postgres", [postgres]),
            ("Django", "distant Valkey", "valkey", [valkey]),
            ("Django", "distant Valkey with a local read replica", "valkey", [valkey, read_replica]),
            ("Django", "chinwag", "chinwag", [chinwag]),
            ("Express", "distant Valkey", "valkey", [valkey]),
            ("Express", "chinwag", "chinwag", [chinwag]),
        ]:
            with net.at(1):
                shop = Shop.started(bench, framework, store, addresses, workers=1)
                user = User(shop, may_read_stale=read_replica in addresses)
                user.warm_up()
                times = [(page, user.get(page)) for page in TOUR * options.rounds]
            shop.kill()

            medians = [statistics.median(ms for page, ms in times if page == kind)
                       for kind in ("home", "buy", "search")]
            mean = statistics.mean(ms for _, ms in times)
            print_row(f"{framework}, {name}", *(f"{ms:,.0f}" for ms in [*medians, mean]))


class User:
    """A browser that checks each page. It uses a plain socket, to leave the processors to the servers."""

    def __init__(self, shop, may_read_stale=False):
        self.shop = shop
        self.may_read_stale = may_read_stale
        self.connection = None
        self.cookies = {}
        self.basket = 0

    def warm_up(self):
        """Logs in and fills the cache. The pauses let a distant read replica catch up."""
        for page in "login", "search", *(f"browse?page={index}" for index in range(CATALOGUE_PAGES)):
            self.get(page)
            time.sleep(0.15)

    def get(self, page):
        """Returns the milliseconds until the page has arrived."""
        target = f"browse?page={random.randrange(CATALOGUE_PAGES)}" if page == "browse" else page
        begun = now()
        head, body = self._request(target)
        ms = (now() - begun) * 1e3

        self.cookies |= dict(re.findall(r"Set-Cookie: +([^=]+)=([^;]*)", head))
        self.basket += page == "buy"
        is_current = f"Basket: {self.basket}." in body
        if not head.startswith("HTTP/1.1 200") or not (is_current or self.may_read_stale):
            raise Failure(f"/{target} is not a page with a basket of {self.basket}: {head!r}, {body[:300]!r}")
        return ms

    def _request(self, target):
        cookies = "; ".join(map("=".join, self.cookies.items()))
        self.connection = self.connection or socket.create_connection(("127.0.0.1", self.shop.port), 60)
        self.connection.sendall(f"GET /{target} HTTP/1.1\r\nHost: shop\r\nCookie: {cookies}\r\n\r\n".encode())

        response = ""
        while data := self.connection.recv(1 << 16):
            response += data.decode("latin-1")
            head, has_head, body = response.partition("\r\n\r\n")
            if has_head and len(body) >= int(re.search(r"Content-Length: (\d+)", head)[1]):
                if "Connection: close" in head:
                    self.connection.close()
                    self.connection = None
                return head, body
        raise Failure(f"{self.shop.system} closed the connection during /{target}")


def visit(shop, seconds=0, tours_min=1):
    """Lets all users make whole tours for this time, and returns the number of pages."""
    def make_tours(user):
        user.get("login")
        tours = 0
        while tours < tours_min or now() < end:
            for page in TOUR:
                user.get(page)
            tours += 1
        return 1 + tours * len(TOUR)

    end = now() + seconds
    with ThreadPoolExecutor(USERS) as pool:
        return sum(pool.map(make_tours, [User(shop) for _ in range(USERS)]))


def sample(shop, store, seconds):
    """Returns the pages a second, and the microseconds of CPU for a page in the shop and in the store."""
    before = cpu_s_by_process(shop) | cpu_s_by_process(store)
    begun = now()
    pages = visit(shop, seconds)
    rate = pages / (now() - begun)

    def cpu_us(server):
        return sum(cpu_s - before.get(pid, 0) for pid, cpu_s in cpu_s_by_process(server).items()) * 1e6

    return rate, cpu_us(shop) / pages, cpu_us(store) / pages


def requests_per_page(shop, store):
    user = User(shop)
    user.warm_up()

    before = requests_to(store)
    for page in TOUR:
        user.get(page)
    return (requests_to(store) - before) / len(TOUR)
